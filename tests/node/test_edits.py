"""What a member makes of the lines that were edited since its last start."""

from __future__ import annotations

import msgspec
import pytest

from respkv import formats
from respkv.cluster.state import NODE_FILE, RING_FILE, SHARED_CONFIG_FILE
from respkv.config import shared_config
from respkv.config.conf_file import configure
from respkv.config.last_start import LAST_START_FILE, LastStart
from respkv.engine.users import Users
from respkv.node.startup import Startup
from respkv.placement.ring import Member, first_ring
from respkv.server.start import read_users
from tests.support.addresses import address_at

ME, *OTHERS = (address_at(port=port) for port in (7001, 7002, 7003))


class Directory:
    """The small files of a member of a cluster that was founded with some lines."""

    def __init__(self, lines: str = "", *, format_in_use: int = formats.NEWEST, n: int = 3, since: int = 0) -> None:
        members = [Member(ME.node, since=since), *(Member(each.node) for each in OTHERS)]
        ring = first_ring(members, ring_size=1024, format_in_use=format_in_use, replica_count=n)
        self.files = {NODE_FILE: ME.node.encode(), RING_FILE: ring.marked(format_in_use)}
        self.start(lines)

    def start(self, lines: str) -> str:
        """Return the log."""
        start = configure(["file"], read=lambda name: [(name, lines.replace("; ", "\n"))])
        self.settings = start.settings
        startup = Startup(ME, settings=start.settings, files=self.files, given=start.values, users=read_users(start))
        self.files |= startup.new_files
        return "\n".join(text for _, text in startup._events)

    @property
    def config(self) -> shared_config.SharedConfig:
        return shared_config.decode(self.files[SHARED_CONFIG_FILE])

    def config_set(self, name: str, text: str) -> None:
        stamp = shared_config.newest_stamp(self.config) + 1
        config = shared_config.successor(self.config, {name: text}, stamp=stamp, actor=b"an actor")
        self.files[SHARED_CONFIG_FILE] = shared_config.encode(config)
        self.settings.update({name: text})

    def set_user(self, name: str, rules: str) -> None:
        user = read_users(configure(["--user", name, *rules.split()], read=lambda _: []))
        stamp = shared_config.newest_stamp(self.config) + 1
        self.files[SHARED_CONFIG_FILE] = shared_config.encode(shared_config.with_users(self.config, user, stamp))

    def passwords(self, name: str, tried: str) -> list[str]:
        users = Users()
        users.use(shared_config.users_in(self.config), requirepass=self.settings.requirepass)
        user = users.get(name.encode())
        return [word for word in tried.split() if user and user.accepts(word.encode())]


@pytest.mark.parametrize(
    ("before", "set_to", "after", "expected", "said"),
    [
        ("", "", "w all", "all", "write-quorum is now all in the whole cluster (was quorum)"),
        ("w 1", "3", "w 2", "2", "write-quorum is now 2 in the whole cluster (was 3)"),
        ("", "all", "w quorum", "quorum", "write-quorum is now quorum"),
        ("w all", "", "", "quorum", "write-quorum is now quorum"),
        ("w one", "all", "", "all", "stays all, because the line that is gone was not in force"),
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
    last = msgspec.json.decode(directory.files[LAST_START_FILE], type=LastStart)
    last.note_rewrite(directory.settings)
    directory.files[LAST_START_FILE] = last.encode()
    directory.config_set("write-quorum", "2")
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


@pytest.mark.parametrize(("rules", "expected"), [("", ["first", "second", "any"]), ("on >second", ["second"])])
def test_removing_the_default_user_opens_the_cluster_only_if_its_line_was_in_force(rules, expected):
    directory = Directory("user default on >first")
    if rules:
        directory.set_user("default", rules)
    directory.start("")
    assert directory.passwords("default", "first second any") == expected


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
