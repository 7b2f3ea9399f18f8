from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.config.checks import start_problems
from respkv.config.conf_file import (
    GENERATED,
    INCLUDE_DEPTH_MAX,
    configure,
    line_for,
    lines_of,
    quoted,
    rewrite,
    shown,
    split_line,
)
from respkv.config.directives import BY_NAME, DIRECTIVES
from respkv.config.settings import Settings
from respkv.errors import ConfigurationError
from tests.config.reading import folder, refused, started
from tests.config.strategies import changed_settings
from tools.generate_conf import CONF

# Any bytes, as they are read from a file.
TEXTS = st.binary(max_size=30).map(lambda data: data.decode("utf-8", "surrogateescape"))


def test_lines_may_hold_any_bytes() -> None:
    assert split_line(r'port "a b" è "\xff"') == ["port", "a b", "è", "\udcff"]
    with pytest.raises(ConfigurationError, match="Unbalanced quotes"):
        split_line('"notice"x')


@given(st.lists(TEXTS, min_size=1, max_size=5))
def test_quoted_words_are_read_back_from_one_line(words: list[str]) -> None:
    assert split_line(" ".join(map(quoted, words))) == words
    assert split_line(" ".join(map(shown, words))) == words
    line = " ".join(map(quoted, words))
    assert line.isascii()
    assert line.isprintable()
    assert not line.startswith("#")


def test_quotes_are_written_only_where_needed() -> None:
    assert [quoted(text) for text in ("yes", "a b", "", "#x", 'a"b', "è")] == [
        "yes",
        '"a b"',
        '""',
        '"#x"',
        r'"a\"b"',
        r'"\xc3\xa8"',
    ]


def test_comments_and_blank_lines_are_skipped() -> None:
    lines = list(lines_of("# hello\n\n  PORT 7001 \r\n\t# more\nbind a b\n", source="my.conf"))
    assert [(line.number, line.name, line.arguments) for line in lines] == [
        (3, "port", ["7001"]),
        (5, "bind", ["a", "b"]),
    ]


@pytest.mark.parametrize(
    ("name", "arguments", "line"),
    [
        ("maxmemory", ["100mb"], "maxmemory 100mb"),
        ("save", [""], 'save ""'),
        ("cluster-nodes", [""], 'cluster-nodes ""'),
        ("bind", ["127.0.0.1 -::1"], "bind 127.0.0.1 -::1"),
        ("requirepass", ['a b\x01"\\'], r'requirepass "a b\x01\"\\"'),
        ("sloppy-quorum", ["NO"], "sloppy-quorum no"),
        (
            "client-output-buffer-limit",
            ["normal 0 0 0"],
            "client-output-buffer-limit normal 0 0 0 slave 256mb 64mb 60 pubsub 32mb 8mb 60",
        ),
    ],
)
def test_lines_are_written_as_an_operator_would(name: str, arguments: list[str], line: str) -> None:
    settings = Settings()
    settings.assign(BY_NAME[name], arguments)
    assert line_for(name, BY_NAME[name].words(settings.value(BY_NAME[name]))) == line


def test_options_replace_lines_of_the_file() -> None:
    start = started("a.conf", "--port", "2", read=folder(a_conf="port 1\ntimeout 5\n"))
    assert (start.settings.port, start.settings.timeout, start.conf_file) == (2, 5, "a.conf")


@pytest.mark.parametrize(
    "arguments", [["-", "--timeout", "5"], ["--timeout", "5", "-"], ["a.conf", "-", "--timeout", "5"]]
)
def test_a_dash_reads_standard_input_between_file_and_options(arguments: list[str]) -> None:
    start = started(*arguments, read=folder(a_conf="port 1\ntcp-keepalive 1", dash="port 2\ntimeout 3"))
    assert (start.settings.port, start.settings.timeout) == (2, 5)
    assert start.conf_file == ("a.conf" if arguments[0] == "a.conf" else None)


def test_words_after_an_option_are_its_arguments() -> None:
    start = started(
        "--bind", "127.0.0.1", "-::1", "--client-output-buffer-limit", "normal", "1mb", "0", "0", "--N-VAL", "1"
    )
    assert start.settings.bind == ("127.0.0.1", "-::1")
    assert start.settings.client_output_buffer_limit.normal.hard_bytes == 1 << 20
    assert start.settings.replication_factor == 1
    start = started("--port 7001", "--requirepass", "--port", "--cluster-secret 'at least sixteen'")
    assert (start.settings.port, start.settings.requirepass, start.settings.cluster_secret) == (
        7001,
        "--port",
        "at least sixteen",
    )
    assert started("--requirepass", 'a "b\\').settings.requirepass == 'a "b\\'


@pytest.mark.parametrize("name", ["local.conf", "l*.conf"])
def test_an_include_that_is_found_nowhere_else_is_inside_dir(name: str) -> None:
    files = {"a_conf": f"dir data\ninclude {name}", "data/local_conf": "timeout 5"}
    assert started("a.conf", read=folder(**files)).settings.timeout == 5
    assert started("a.conf", read=folder(**files, local_conf="timeout 7")).settings.timeout == 7
    assert "'other.conf': No such file" in refused("a.conf", read=folder(a_conf="dir data\ninclude other.conf"))


def test_included_files_are_read_in_place() -> None:
    files = folder(
        a_conf="timeout 1\ninclude inc*.conf\ntcp-keepalive 9",
        inc1_conf="timeout 2\ntcp-keepalive 2",
        inc2_conf="port 7",
    )
    start = started("a.conf", read=files)
    assert (start.settings.timeout, start.settings.tcp_keepalive, start.settings.port) == (2, 9, 7)
    assert (start.given["port"].source, start.given["port"].number) == ("inc2.conf", 1)
    assert started("a.conf", read=folder(a_conf="include none*.conf\nport 1")).settings.port == 1
    answer = refused("a.conf", read=folder(a_conf="include b.conf", b_conf="include a.conf"))
    assert answer == f"b.conf is included by {INCLUDE_DEPTH_MAX} files that include each other"


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("loglevel foo", "argument(s) must be one of the following: debug, verbose, notice, warning, nothing"),
        ("maxmemroy", "Bad directive or wrong number of arguments. Did you mean maxmemory?"),
        ("archive_url", "Bad directive or wrong number of arguments. Did you mean archive-url?"),
        ("port", "wrong number of arguments"),
        ("port 1 2", "wrong number of arguments"),
        ('PORT "79" # hi', "wrong number of arguments"),
        ("maxmemory 1x", "argument must be a memory value"),
        ('loglevel "notice"x', "Unbalanced quotes in configuration line"),
        ("include", "wrong number of arguments"),
    ],
)
def test_errors_show_the_line_of_the_file(line: str, reason: str) -> None:
    assert (
        refused("a.conf", read=folder(a_conf=f"# first\n{line}\nport 1"))
        == f"Reading a.conf, at line 2\n>>> '{line}'\n{reason}"
    )


@pytest.mark.parametrize(
    ("arguments", "text", "reason"),
    [
        (["--port", "zz"], 'port "zz"', "argument couldn't be parsed into an integer"),
        (["--port", "7997", "--foo"], "foo", "Bad directive or wrong number of arguments"),
        (["--port", "7997", "foo", "--timeout", "1"], 'port "7997" "foo"', "wrong number of arguments"),
        (["--port"], "port", "wrong number of arguments"),
        (["--port=7997"], "port=(hidden)", "Bad directive or wrong number of arguments"),
        (
            ["--loglevel", "--foo"],
            'loglevel "--foo"',
            "argument(s) must be one of the following: debug, verbose, notice, warning, nothing",
        ),
        (["-p", "8"], "-p", "Bad directive or wrong number of arguments"),
        (["--"], "--", "Bad directive or wrong number of arguments"),
        (["--save", "3600"], 'save "3600"', "wrong number of arguments"),
    ],
)
def test_errors_show_the_option(arguments: list[str], text: str, reason: str) -> None:
    assert refused(*arguments) == f"Reading the command line\n>>> '{text}'\n{reason}"


def test_missing_files_are_named() -> None:
    reason = "Fatal error, can't open config file '{}': No such file or directory"
    assert refused("nofile.conf") == reason.format("nofile.conf")
    assert refused("port", "7997") == reason.format("port")
    assert refused("a.conf", read=folder(a_conf="include nope.conf")) == (
        f"Reading a.conf, at line 1\n>>> 'include nope.conf'\n{reason.format('nope.conf')}"
    )


def test_errors_do_not_show_a_password() -> None:
    for answer in (refused("--cluster-secret", "hush"), refused("a.conf", read=folder(a_conf="cluster-secret hush"))):
        assert "hush" not in answer
        assert "at least 16 characters" in answer
    for answer in (refused("--requirepas", "hush"), refused("a.conf", read=folder(a_conf="requirepas hush"))):
        assert ">>> 'requirepas (hidden)'" in answer


@pytest.mark.parametrize("blank", ["\u00a0", "\u2003", "\u200b", "\ufeff", "\udca0", "\0", "\v", "=", ":", "", "\n"])
@pytest.mark.parametrize(
    "line", ["requirepass hush", "MASTERAUTH hush", "requirepas hush", "cluster-secret hush", "user a on >hush ~*"]
)
def test_no_error_shows_a_password_whatever_separates_the_words(line: str, blank: str) -> None:
    answer = refused("a.conf", read=folder(a_conf=line.replace(" ", blank) + "\nport none"))
    assert "a.conf, at line" in answer
    assert "hush" not in answer


@pytest.mark.parametrize(
    ("text", "shown", "reason"),
    [
        ("requirepass\u00a0hush", "requirepass (hidden)", "U+00A0 NO-BREAK SPACE"),
        ("\udca0requirepass hush", "(hidden)", "the byte 0xA0, which is not UTF-8"),
        ("requirepass hush".encode("utf-16-le").decode(), "r (hidden)", "U+0000"),
        ("bind ::1\rrequirepass hush", "bind (hidden)", "not with the character U+000D"),
        ("dir /a\u2028user a on >hush", "dir (hidden)", "U+2028 LINE SEPARATOR"),
        ("port 1 requirepass hush", "port (hidden)", "wrong number of arguments"),
        ("hush-hush", "(hidden)", "Bad directive"),
        ('hush hush"', "(hidden)", "Unbalanced quotes"),
    ],
)
def test_a_garbled_line_is_explained_without_its_password(text: str, shown: str, reason: str) -> None:
    _, line, explanation = refused("a.conf", read=folder(a_conf=text)).split("\n")
    assert line == f">>> '{shown}'"
    assert reason in explanation
    assert "hush" not in explanation


def test_impossible_combinations_name_a_line() -> None:
    answer = refused("a.conf", read=folder(a_conf="port 1\nread-quorum 3\nn-val 2"))
    assert answer == "Reading a.conf, at line 2\n>>> 'read-quorum 3'\nread-quorum 3 is more than replication-factor 2"


def test_quorums_must_be_possible_with_this_number_of_founders() -> None:
    answer = refused("--cluster-nodes", "127.0.0.1:7001", "127.0.0.1:7002", "--write-quorum", "3")
    assert answer.endswith("write-quorum 3 is more than replication-factor 2 (the ring has 2 members)")


FILE = """\
# top comment
port 7001

# about timeout
timeout   5
timeout 7
  tcp-keepalive 100
N-VAL 2
of-another-program yes
maxmemory 100mb
"""


def with_changes(**directives: str) -> Settings:
    settings = Settings()
    settings.update(
        {"port": "7001", "timeout": "7", "tcp-keepalive": "100", "replication-factor": "2", "maxmemory": "100mb"}
    )
    settings.update({name.replace("_", "-"): text for name, text in directives.items()})
    return settings


def test_a_file_that_is_up_to_date_is_not_changed() -> None:
    assert rewrite(FILE, with_changes()) == FILE


def test_outdated_lines_are_replaced_in_place() -> None:
    assert rewrite(FILE, with_changes(timeout="0", replication_factor="5", maxmemory="1gb")) == (
        FILE.replace("timeout   5\ntimeout 7\n", "timeout 0\n")
        .replace("N-VAL 2", "replication-factor 5")
        .replace("100mb", "1gb")
    )


def test_new_directives_are_appended_once() -> None:
    settings = with_changes(maxclients="500", requirepass='a b\x01"\\')
    text = rewrite(FILE, settings)
    assert text == f'{FILE}\n{GENERATED}\nmaxclients 500\nrequirepass "a b\\x01\\"\\\\"\n'
    assert rewrite(text, settings) == text
    more = with_changes(maxclients="500", requirepass='a b\x01"\\', loglevel="debug")
    assert rewrite(text, more) == f"{text}loglevel debug\n"


def test_a_default_is_written_if_config_set_has_set_it() -> None:
    assert rewrite("", Settings(), overridden={"timeout"}) == f"{GENERATED}\ntimeout 0\n"
    assert rewrite("", Settings()) == ""


def test_users_are_kept_as_they_are() -> None:
    text = 'user alice on ">a password" ~a\nuser bob\n'
    start = started("a.conf", read=folder(a_conf=text))
    assert start.users == [["user", "alice", "on", ">a password", "~a"], ["user", "bob"]]
    assert rewrite(text, start.settings) == text


def test_an_included_file_does_not_undo_a_change() -> None:
    settings = with_changes(timeout="9")
    text = rewrite("timeout 1\ninclude more.conf\nport 7001\n", settings)
    assert text.split("\n")[0] == "include more.conf"
    read = {"a.conf": text, "more.conf": "timeout 2\nport 1\n"}
    assert configure(["a.conf"], read=lambda path: [(path, read[path])]).settings == settings
    assert rewrite(text, settings) == text


def test_buffer_limits_of_several_lines_become_one() -> None:
    text = "client-output-buffer-limit normal 1mb 0 0\nclient-output-buffer-limit pubsub 2mb 0 0\n"
    settings = Settings()
    settings.update({"client-output-buffer-limit": "normal 1mb 0 0 pubsub 2mb 0 0"})
    assert rewrite(text, settings) == text
    settings.update({"client-output-buffer-limit": "pubsub 3mb 0 0"})
    assert rewrite(text, settings) == "client-output-buffer-limit normal 1mb 0 0 slave 256mb 64mb 60 pubsub 3mb 0 0\n"


def test_broken_lines_are_left_alone() -> None:
    text = 'timeout "5\ntimeout many\n'
    assert rewrite(text, with_changes(timeout="5")).startswith('timeout "5\ntimeout 5\n')


def comments_in(text: str) -> list[str]:
    return [line for line in text.split("\n") if line.startswith("#") and line != GENERATED]


@pytest.mark.slow
@given(changed_settings(), changed_settings(), st.booleans())
def test_the_new_file_gives_the_same_settings_and_keeps_its_comments(
    before: Settings,
    settings: Settings,
    from_reference: bool,  # noqa: FBT001
) -> None:
    lines = [line_for(directive.name, directive.words(before.value(directive))) for directive in DIRECTIVES]
    text = CONF.read_text() if from_reference else "# mine\n" + "\n".join(lines)
    written = rewrite(text, settings)
    assert rewrite(written, settings) == written
    assert comments_in(written) == comments_in(text)
    if not any(start_problems(settings)):
        assert configure(["a.conf"], read=lambda path: [(path, written)]).settings == settings


@pytest.mark.parametrize(
    "line",
    ['requirepass "hush', 'requirepass hu"sh', 'requirepass"hush', "user alice on '>hush", 'cluster-secret "hush"x'],
)
def test_a_line_with_unbalanced_quotes_shows_no_password(line: str) -> None:
    with pytest.raises(ConfigurationError, match="Unbalanced quotes") as caught:
        list(lines_of(line, source="respkv.conf"))
    assert "hush" not in str(caught.value)
    assert f">>> '{line.split(maxsplit=1)[0].partition(chr(34))[0]} (hidden)'" in str(caught.value)
