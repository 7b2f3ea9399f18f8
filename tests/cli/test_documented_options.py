"""docs/reference/command-line.md is generated from signatures. Typer has to find the same options in them."""

from __future__ import annotations

import re

import typer

from respkv.cli.app import COMMANDS, app_with
from tools.generate_readme import ROOT


def test_the_page_has_exactly_the_options_that_each_command_takes() -> None:
    page = (ROOT / "docs/reference/command-line.md").read_text()
    unconnected = re.findall(r"`(\w+)`", page.partition("All commands take them, except")[2].partition("\n")[0])
    to_connect = re.findall(r"^\| (`-.*?) \|", page, re.MULTILINE)
    rows = re.findall(r"^\| (`[\w`, ]+`) \| (`-.*?) \|", page, re.MULTILINE)
    commands = typer.main.get_command(app_with(COMMANDS)).commands
    for name in COMMANDS:
        cells = [cell for owners, cell in rows if f"`{name}`" in owners] + ([] if name in unconnected else to_connect)
        taken = {word for parameter in commands[name].params for word in parameter.opts if word.startswith("-")}
        assert f"| `respkv {name}" in page
        assert set(re.findall(r"`(-[\w-]+)", " ".join(cells))) == taken, name
