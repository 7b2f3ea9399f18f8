from __future__ import annotations

import json

import pytest
from rich.text import Text

from respkv.cli.key import headline
from respkv.cli.output import complain, new_table, print_json, print_parts, say, warning
from respkv.commands.cluster.reports import Whereabouts

NAME = "\x1b[2J\x9b1m[/bold]:smile:é"
SHOWN = r"\x1b[2J\xc2\x9b1m[/bold]:smile:é"


def test_names_stay_text_in_lines_and_tables(capsys: pytest.CaptureFixture[str]) -> None:
    table = new_table(["Zone", "State"], [])
    table.add_row(NAME, Text(NAME, style="green"))
    print_parts(NAME, warning(NAME), table)
    say(f"{NAME}\n{NAME}")
    complain(NAME)
    printed = capsys.readouterr()
    assert printed.out.split() == [SHOWN, "[WARN]", SHOWN, "Zone", "State", SHOWN, SHOWN, SHOWN, SHOWN]
    assert printed.err == f"respkv: {SHOWN}\n"


def test_name_of_a_key_is_shown_whole_on_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    print_parts(headline(Whereabouts(f"{NAME}\a\r\n", 1, 0, ["a"], [])))
    assert capsys.readouterr().out == rf"{SHOWN}\a\r\n: slot 1   partition 0   preference list: a" + "\n"


def test_json_has_no_control_characters_and_the_same_value(capsys: pytest.CaptureFixture[str]) -> None:
    name = f"{NAME}\x7f\n\U000e0001"
    print_json(Whereabouts(name, 1, 0, [], []))
    printed = capsys.readouterr().out
    assert printed.replace("\n", "").isprintable()
    assert json.loads(printed)["key"] == name
