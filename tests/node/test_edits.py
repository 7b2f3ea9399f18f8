"""What a member makes of the lines that were edited since its last start."""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable

import msgspec
import pytest

from respkv import formats
from respkv.cluster.state import NODE_FILE, RING_FILE, SHARED_CONFIG_FILE
from respkv.config import origins, shared_config
from respkv.config.conf_file import configure
from respkv.config.last_start import LAST_START_FILE, LastStart
from respkv.engine.acl_file import read_file
from respkv.engine.users import Users
from respkv.errors import ConfigurationError
from respkv.node.startup import Startup
from respkv.placement.ring import Member, first_ring
from respkv.server.start import read_users
from tests.support.addresses import address_at

ME, *OTHERS = (address_at(port=port) for port in (7001, 7002, 7003))
TIMES_MS = itertools.count(1000)
LOCKED = "user default off; user app on >{} ~* +@all".format


class Directory:
    """The small files of a member of a cluster that was founded with some lines."""

    def __init__(
        self,
        lines: str | None = "",
        *options: str,
        format_in_use: int = formats.NEWEST,
        n: int = 3,
        since: int = 0,
        node: str = ME.node,
        **included: str,
    ) -> None:
        self.node = node
        members = [Member(ME.node, since=since), *(Member(each.node) for each in OTHERS)]
        ring = first_ring(members, ring_size=1024, format_in_use=format_in_use, replica_count=n)
        self.files = {NODE_FILE: ME.node.encode(), RING_FILE: ring.marked(format_in_use)}
        self.start(lines, *options, **included)

    def start(self, lines: str | None, *options: str, **included: str) -> str:
        """Return the log. `lines` is the configuration file, or None if none is given.

        `users` is an aclfile, and other keywords are files that patterns may include.
        """

        def read(name: str) -> list[tuple[str, str]]:
            text = lines if name == "file" else included.get(name)
            return [] if text is None else [(name, text.replace("; ", "\n"))]

        start = configure([*([] if lines is None else ["file"]), *options], read=read)
        users = read_users(start)
        if "users" in included:
            found = read_file(
                included["users"].replace("; ", "\n"),
                source="users",
                channels=start.settings.acl_pubsub_default.encode(),
            )
            users = {name: user.rules() for name, user in found.items()}
        self.settings = start.settings
        self.startup = Startup(
            ME,
            settings=start.settings,
            files={**self.files, NODE_FILE: self.node.encode()},
            given=start.values,
            users=users,
            sources=start.sources,
            wall_ms=next(TIMES_MS),
        )
        self.files |= self.startup.new_files
        return "\n".join(text for _, text in self.startup._events)

    @property
    def traced(self) -> origins.Traced:
        return origins.decode(self.files[SHARED_CONFIG_FILE])

    @property
    def config(self) -> shared_config.SharedConfig:
        return self.traced.config

    def learn_from(self, other: Directory) -> None:
        self.files[SHARED_CONFIG_FILE] = origins.encode(origins.merge(self.traced, other.traced))

    def remember(self, note: Callable[[LastStart], None]) -> None:
        last = msgspec.json.decode(self.files[LAST_START_FILE], type=LastStart)
        note(last)
        self.files[LAST_START_FILE] = last.encode()

    def config_set(self, name: str, text: str) -> None:
        stamp = shared_config.newest_stamp(self.config) + origins.EDIT_STAMPS
        config = shared_config.successor(self.config, {name: text}, stamp=stamp, actor=b"an actor")
        self.files[SHARED_CONFIG_FILE] = shared_config.encode(config)
        self.settings.update({name: text})

    def set_user(self, name: str, rules: str) -> None:
        user = read_users(configure(["--user", name, *rules.split()], read=lambda _: []))
        stamp = shared_config.newest_stamp(self.config) + origins.EDIT_STAMPS
        self.files[SHARED_CONFIG_FILE] = shared_config.encode(shared_config.with_users(self.config, user, stamp))

    def passwords(self, name: str, tried: str) -> list[str]:
        users = Users()
        users.kept_password = self.startup._kept_password
        users.use(shared_config.users_in(self.config), requirepass=self.settings.requirepass)
        user = users.get(name.encode())
        return [word for word in tried.split() if user and user.accepts(word.encode())]


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("before", "set_to", "after", "expected", "said"),
    [
        ("", "", "w all", "all", "write-quorum is now all in the whole cluster (was quorum)"),
        ("w 1", "3", "w 2", "2", "write-quorum is now 2 in the whole cluster (was 3)"),
        ("", "all", "w quorum", "quorum", "write-quorum is now quorum"),
        ("w all", "", "port 7001", "quorum", "write-quorum is now quorum"),
        ("w one", "all", "port 7001", "all", "stays all, because the line that is gone was not in force"),
        ("w one", "all", "write-quorum ONE; max-siblings 5", "all", "that line has not changed since the last start"),
        ("", "all", "w all", "all", "write-quorum is all, as it was in the cluster"),
    ],
)
def test_only_changed_lines_override_the_cluster(before, set_to, after, expected, said):
    directory = Directory(before)
    if set_to:
        directory.config_set("write-quorum", set_to)
    log = directory.start(after)
    assert (directory.settings.write_quorum, directory.config.settings["write-quorum"]) == (expected, expected)
    assert said in log
    assert "CONFIG SET" not in log
    directory.config_set("write-quorum", "one")
    assert "edited" not in directory.start(after)
    assert directory.settings.write_quorum == "one"


def test_an_impossible_edit_is_refused_alone_and_tried_again():
    directory = Directory()
    directory.config_set("read-quorum", "one")
    log = directory.start("pr 2; read-repair off")
    assert "primary-read-quorum stays 0, and cannot be 2: primary-read-quorum 2 is more than read-quorum 1" in log
    assert (directory.settings.primary_read_quorum, directory.settings.read_repair) == ("0", "off")
    directory.start("pr 2; read-repair off; r 2")
    assert directory.settings.primary_read_quorum == "2"


def test_what_moves_data_or_needs_another_format_only_warns():
    directory = Directory(format_in_use=3)
    log = directory.start("replication-factor 2; db1-write-quorum all; max-siblings 5")
    assert "replication-factor is 3, not 2 as the file says" in log
    assert "db1-write-quorum stays unset, and cannot be all: it needs format 4" in log
    assert (directory.settings.replication_factor, directory.settings.max_siblings) == (3, 5)
    assert not [name for name in directory.config.settings if "db1" in name]


def test_the_file_of_an_upgraded_node_counts_only_once_it_is_edited():
    directory = Directory()
    del directory.files[LAST_START_FILE]
    before = directory.config
    for _ in range(2):
        directory.start("w 3; sloppy-quorum no; tombstone-grace 99; user app on >p")
        assert directory.config == before
    directory.start("w 3; sloppy-quorum no; tombstone-grace 98; user app on >p")
    assert (directory.settings.write_quorum, directory.settings.tombstone_grace) == ("quorum", 98)


def test_an_upgrade_keeps_the_copies_that_an_edited_file_had_caused():
    directory = Directory("replication-factor 2")
    del directory.files[LAST_START_FILE]
    directory.start("replication-factor 3")
    assert directory.config.settings["replication-factor"] == "3"


def test_a_node_that_has_joined_without_saving_the_config_offers_none():
    directory = Directory("w 3; user stranger on nopass", since=2)
    directory.start("w 2; user stranger on nopass")
    assert SHARED_CONFIG_FILE not in directory.files


def test_a_crash_before_the_edit_is_remembered_loses_nothing():
    directory = Directory()
    startup = Startup(ME, settings=directory.settings, files=directory.files, given={"write-quorum": "all"})
    assert list(startup.new_files) == [SHARED_CONFIG_FILE, LAST_START_FILE]
    directory.files[SHARED_CONFIG_FILE] = startup.new_files[SHARED_CONFIG_FILE]
    directory.start("w all")
    assert directory.settings.write_quorum == "all"


@pytest.mark.parametrize("lines", ["w all", "w one"])
def test_a_rewritten_file_undoes_no_later_change(lines):
    """An option may hide the rewritten line."""
    directory = Directory("w one")
    directory.config_set("write-quorum", "all")
    directory.remember(lambda last: last.note_rewrite(directory.settings))
    directory.config_set("write-quorum", "2")
    directory.start(None)
    directory.start(None)
    directory.start(lines)
    assert directory.settings.write_quorum == "2"


def test_users_are_changed_added_and_deleted_one_by_one():
    directory = Directory("user app on >first; user old on >first; user same on >first")
    directory.set_user("same", "on >third")
    directory.set_user("other", "on >third")
    log = directory.start("user app on >second; user new on >second; user same on >first")
    found = {name: directory.passwords(name, "first second third") for name in ("app", "new", "old", "same", "other")}
    assert found == {"app": ["second"], "new": ["second"], "old": [], "same": ["third"], "other": ["third"]}
    assert "user app now has these rules" in log
    assert "user old is deleted" in log
    assert "the users same keep the rules that they have in the cluster" in log


@pytest.mark.parametrize(("rules", "expected"), [("", ["first"]), ("on >second", ["second"])])
def test_no_absent_line_opens_the_default_user(rules, expected):
    directory = Directory("user default on >first; user app on")
    if rules:
        directory.set_user("default", rules)
    assert "user default keeps its rules" in directory.start("user app on")
    assert directory.passwords("default", "first second any") == expected
    directory.start("user app on; user default on nopass")
    assert directory.passwords("default", "any") == ["any"]


def test_an_edited_requirepass_replaces_the_password_of_the_cluster_and_is_kept_secret():
    directory = Directory("requirepass first")
    log = directory.start("requirepass second")
    assert (directory.passwords("default", "first second"), directory.config.users) == (["second"], {})
    directory.set_user("default", "on >third ~* +@all")
    log += directory.start("requirepass second")
    assert directory.passwords("default", "second third") == ["third"]
    log += directory.start("requirepass fourth")
    assert directory.passwords("default", "third fourth") == ["fourth"]
    log += directory.start("")
    assert directory.passwords("default", "fourth any") == ["fourth"]
    directory.start("requirepass fourth; user app on >fifth")
    assert not [word for word in (b"fourth", b"fifth") if word in log.encode() + b"".join(directory.files.values())]


# --- What is missing as a whole.

WHOLE = f"port 7001; w all; {LOCKED('first')}"


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("right", "wrong"),
    [
        ({"lines": "port 7001", "users": LOCKED("first")}, {"lines": "port 7001", "users": ""}),
        ({"lines": "port 7001", "users": "user app on >first"}, {"lines": "port 7001", "users": "# Users"}),
        ({"lines": "port 7001", "users": "user app on >first"}, {"lines": "port 7001"}),
        ({"lines": WHOLE}, {"lines": None}),
        ({"lines": WHOLE}, {"lines": "# The configuration"}),
        ({"lines": WHOLE}, {"lines": "port 7001; bind 127.0.0.1"}),
        ({"lines": WHOLE}, {"lines": "port 7001; w all"}),
        ({"lines": "w all"}, {"lines": None}),
        ({"lines": "user a on; include more", "more": "user app on >first"}, {"lines": "user a on; include more"}),
        ({"lines": "w all; include more", "more": "r all"}, {"lines": "w all", "more": "r all"}),
        ({"lines": "w one; include more", "more": "w all"}, {"lines": "w one; include more", "more": ""}),
        ({"lines": "acl-pubsub-default allchannels; include more", "more": LOCKED("first")}, {"lines": None}),
    ],
)
def test_what_is_missing_as_a_whole_changes_nothing_and_neither_does_its_return(right, wrong):
    directory = Directory(**right)
    before = directory.config
    for _ in range(2):
        assert "That is no edit, so the cluster keeps" in directory.start(**wrong)
        assert directory.config == before
    directory.set_user("app", "on >second")
    for name in ("read-quorum", "write-quorum"):
        directory.config_set(name, "2")
    before = directory.config
    assert "no edit" not in directory.start(**right)
    assert directory.config == before


def test_a_start_without_any_of_the_former_options_changes_nothing():
    directory = Directory(
        None, "--dir", "d", "--w", "all", "--r", "all", "--user", "app", "on", "--user", "other", "on"
    )
    before = directory.config
    assert "the command line is empty" in directory.start(None, "--dir", "d")
    assert directory.config == before


def test_the_lines_of_an_aclfile_are_no_edit_while_the_file_that_gave_them_channels_is_missing():
    directory = Directory("acl-pubsub-default allchannels", users="user app on")
    before = directory.config
    for _ in range(2):
        assert "acl-pubsub-default is missing" in directory.start(None, users="user app on")
        assert directory.config == before
    directory.start("acl-pubsub-default resetchannels", users="user app on")
    assert b"resetchannels" in directory.config.users["app"][1]


def test_one_option_that_is_left_out_is_an_edit():
    directory = Directory("port 7001", "--w", "all")
    directory.start("port 7001")
    assert directory.settings.write_quorum == "quorum"


@pytest.mark.parametrize("wrong", [None, "port 7001"])
def test_a_file_that_returns_with_one_line_less_removes_that_user(wrong):
    directory = Directory("port 7001; user app on >first; user old on >first")
    directory.start(wrong)
    directory.start("port 7001; user app on >first")
    assert list(shared_config.users_in(directory.config)) == ["app"]
    directory.start("port 7001")
    assert not shared_config.users_in(directory.config)


def test_a_user_that_has_moved_to_another_file_can_be_removed_there():
    directory = Directory("include more", more="user app on; user old on")
    directory.start("user app on; user old on")
    directory.start("user app on")
    assert list(shared_config.users_in(directory.config)) == ["app"]


def test_users_that_acl_save_has_written_are_no_edit_after_a_start_with_an_empty_file():
    directory = Directory(users="user app on >first")
    directory.set_user("app", "on >second")
    directory.remember(lambda last: last.note_saved_users(shared_config.users_in(directory.config)))
    directory.set_user("app", "on >third")
    directory.start("", users="")
    directory.start("", users="user app on >second")
    assert directory.passwords("app", "first second third") == ["third"]


def test_a_node_that_is_upgraded_without_its_configuration_changes_nothing():
    """Release 0.6.0 has not remembered which file a line was in."""
    directory = Directory("w all; user app on >first; requirepass secret")
    directory.remember(lambda last: last.sources.clear())
    before = directory.config
    for _ in range(2):
        directory.start("port 7001")
        assert (directory.config, directory.passwords("default", "secret any")) == (before, ["secret"])


@pytest.mark.parametrize("lines", [None, "port 7001"])
def test_only_an_empty_requirepass_opens_a_node(lines):
    directory = Directory("port 7001; requirepass secret")
    for _ in range(2):
        assert "keeps its former password" in directory.start(lines)
        assert directory.passwords("default", "secret any") == ["secret"]
        directory.remember(lambda last: last.note_rewrite(directory.settings, is_password_kept=True))
    for opened in ('requirepass ""', lines):
        directory.start(opened)
        assert directory.passwords("default", "any") == ["any"]


def test_a_requirepass_that_config_rewrite_has_written_is_kept_too():
    directory = Directory("port 7001")
    directory.settings.update({"requirepass": "secret"})
    directory.remember(lambda last: last.note_rewrite(directory.settings))
    for _ in range(2):
        directory.start(None)
        assert directory.passwords("default", "secret any") == ["secret"]


def test_a_requirepass_that_only_config_set_has_set_is_kept_unless_the_file_has_one():
    directory = Directory("port 7001")
    directory.remember(lambda last: last.note_password("secret"))
    for _ in range(2):
        assert "keeps its former password" in directory.start("port 7001")
        assert directory.passwords("default", "secret any") == ["secret"]
    directory.start("requirepass other")
    directory.start("port 7001")
    assert directory.passwords("default", "secret other") == ["other"]


# --- Edits of several nodes.


def lines_with(number: int) -> str:
    return f"max-siblings {number}; {LOCKED(number)}"


def members() -> list[Directory]:
    return [Directory(lines_with(1), node=each.node) for each in (ME, *OTHERS)]


def agreed(directories: list[Directory]) -> tuple[str, list[str]]:
    """Let all nodes exchange their configs. Return the directive and the password with which they end."""
    for one, other in [*itertools.permutations(directories, 2)] * 2:
        one.learn_from(other)
    assert len({shared_config.fingerprint(each.config) for each in directories}) == 1
    return directories[0].config.settings["max-siblings"], directories[0].passwords("app", "1 2 3 4 5 6 7 8 9")


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("missed", "outdated"), [([2], [3]), ([3], [2]), ([2, 3], [2]), ([2], [3, 4, 5]), ([5], [3, 4]), ([2, 1], [2])]
)
@pytest.mark.parametrize("order", [1, -1])
def test_an_edit_loses_against_the_edits_that_its_node_has_missed(missed, outdated, order):
    first, second, away = directories = members()
    for number in missed:
        first.start(lines_with(number))
        second.learn_from(first)
        second.start(lines_with(number))
    for number in outdated:
        away.start(lines_with(number))
    loser = away.config
    assert agreed(directories[::order]) == (str(missed[-1]), [str(missed[-1])])
    # Release 0.6.0 compares only the stamps.
    assert shared_config.merge(loser, first.config) == first.config
    away.start(lines_with(outdated[-1]))
    assert agreed(directories) == (str(missed[-1]), [str(missed[-1])])
    away.start(lines_with(9))
    assert agreed(directories) == ("9", ["9"])


def test_an_edit_that_was_never_passed_on_loses_against_what_its_node_has_missed_since():
    first, second, away = directories = members()
    away.start(lines_with(2))
    first.start(lines_with(3))
    second.learn_from(first)
    away.start(lines_with(2))
    assert agreed(directories) == ("3", ["3"])


def test_an_edit_brings_back_no_user_that_was_deleted_meanwhile():
    first, _, away = directories = members()
    first.start("max-siblings 1; user default off")
    away.start(lines_with(2))
    assert agreed(directories) == ("2", [])


def test_a_file_with_a_value_that_the_cluster_has_since_replaced_is_outdated():
    first, _, late = directories = members()
    for number in (2, 3):
        first.start(lines_with(number))
    late.learn_from(first)
    assert late.start(lines_with(2)).count("the line is outdated") == 2
    assert agreed(directories) == ("3", ["3"])
    first.start(lines_with(2))
    assert agreed(directories) == ("2", ["2"])


def test_after_all_nodes_have_started_with_one_edit_any_of_them_can_make_the_next():
    directories = members()
    for directory in directories:
        directory.start(lines_with(2))
    directories[2].start(lines_with(3))
    assert agreed(directories) == ("3", ["3"])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_nodes_agree_after_any_edits_and_an_informed_edit_then_wins(seed):
    rng, directories = random.Random(seed), members()
    for _ in range(40):
        one, other = rng.sample(directories, 2)
        if (draw := rng.random()) < 0.3:
            one.start(lines_with(rng.randint(1, 4)))
        elif draw < 0.4:
            before = one.config
            one.start(None)
            assert one.config == before
        elif draw < 0.5:
            # It comes through a node of release 0.6.0.
            one.files[SHARED_CONFIG_FILE] = origins.encode(origins.merge(one.traced, origins.Traced(other.config, {})))
        else:
            assert origins.merge(one.traced, other.traced) == origins.merge(other.traced, one.traced)
            one.learn_from(other)
    agreed(directories)
    rng.choice(directories).start(lines_with(9))
    assert agreed(directories) == ("9", ["9"])


@pytest.mark.parametrize("options", [(), ("--restore-users", "yes")])
def test_a_start_adds_no_rules_about_databases_that_other_nodes_would_not_know(options):
    limited, earlier = "user app on >p ~* +@all db=1", formats.DATABASE_RULES.format - 1
    directory = Directory("user app on >p ~* +@all", format_in_use=earlier)
    with pytest.raises(ConfigurationError, match="user app needs format 8, and the cluster uses format 7"):
        directory.start(limited, *options)
    directory.start("user app on >p ~* +@all alldbs", *options)
    directory = Directory("user app on >p ~* +@all")
    directory.start(limited, *options)
    assert b" db=1 " in shared_config.users_in(directory.config)["app"]
