"""Which edits of the members' files change the cluster, and which do not."""

from __future__ import annotations

import hashlib

import msgspec
import pytest

from respkv import formats
from respkv.cluster.state import SHARED_CONFIG_FILE
from respkv.config import shared_config
from respkv.config.last_start import LAST_START_FILE
from respkv.errors import ConfigurationError
from respkv.node import turns
from tests.support.members import ADMIN, Members
from tools.generate_conf import CONF

MAJORITY = "edit-quorum majority"
either_quorum = pytest.mark.parametrize("quorum", ["edit-quorum one", MAJORITY])


def users(members: Members) -> list[str]:
    return [name.decode() for name in members.ask(0, "ACL USERS")[0] if name not in {b"admin", b"default"}]


# --- How many members it takes.


@pytest.mark.slow
def test_by_default_one_restart_is_enough(tmp_path):
    members = Members(tmp_path, "w all; r all; user app on >first; user old on >first")
    members.start(1, "w one; user app on >second; user new on >first")
    assert (members.value(), members.value("read-quorum"), users(members)) == ("one", "quorum", ["app", "new"])
    assert members.accepted("app", "first second") == ["second"] * 3
    assert members.warned("files") == [0, 2]
    members.start(0)
    assert members.value() == "one"
    members.start(0, "w 2; r all; user app on >first; user old on >first")
    assert (members.value(), members.value("read-quorum"), users(members)) == ("2", "quorum", ["app", "new"])


@pytest.mark.slow
def test_with_the_majority_an_edit_waits_for_most_members_and_can_be_rolled_back(tmp_path):
    first, second = f"{MAJORITY}; w all; user app on >first", "edit-quorum one; w one; user app on >second"
    members = Members(tmp_path, first)
    assert "That edit waits until 2 of the 3 members have started with it" in members.start(2, second)
    assert (members.value(), members.accepted("app", "first second")) == ("all", ["first"] * 3)
    assert members.warned("files") == [2]
    members.crash(0)
    members.start(1, second)
    assert (members.value(), members.accepted("app", "first second")) == ("one", ["second"] * 2)
    members.order(1, "CONFIG SET w 2")
    members.start(0, second)
    assert (members.value(), members.warned("files")) == ("2", [])
    members.roll(first)
    assert (members.value(), members.accepted("app", "first second")) == ("all", ["first"] * 3)


@pytest.mark.slow_cases
@either_quorum
def test_a_single_node_has_applied_its_edit_before_its_first_turn(tmp_path, quorum):
    members = Members(tmp_path, f"{quorum}; w all; requirepass first", count=1)
    members.run = lambda _: None
    members.start(0, f'{quorum}; w one; requirepass ""')
    assert (members.value(), members.nodes[0].context.users.is_open) == ("one", True)


@pytest.mark.slow
@either_quorum
def test_a_start_that_reaches_nobody_leaves_no_trace(tmp_path, quorum):
    right = f"{quorum}; w all; user app on >first; user gone on >first"
    members = Members(tmp_path, right)
    members.order(0, "ACL SETUSER app resetpass >second", "ACL DELUSER gone", "CONFIG SET w 2")
    before = {name: members.processes[2].files[name] for name in (SHARED_CONFIG_FILE, LAST_START_FILE)}
    members.start(2, "w one; user tester on >first; requirepass foreign", is_cut_off=True)
    members.run(5.0)
    assert "That edit waits until another member answers" in members.log(2)
    assert before.items() <= members.processes[2].files.items()
    members.start(2, right)
    assert (members.value(), users(members), members.accepted("default", "")) == ("2", ["app"], ["*"] * 3)
    assert members.accepted("app", "first second") == ["second"] * 3


@pytest.mark.slow
@pytest.mark.parametrize(
    "after",
    ["w one; user app on >second; requirepass other", "w all; user app on >first"],
    ids=["the same file", "the former file"],
)
@pytest.mark.parametrize(
    ("command", "name", "expected"),
    [("CONFIG SET w 2", "write-quorum", "2"), ("ACL SETUSER app reset on >third", "app", "third")],
)
def test_a_restart_undoes_no_command_on_a_node_whose_edit_has_reached_nobody(tmp_path, after, command, name, expected):
    members = Members(tmp_path, f"{ADMIN}; w all; user app on >first")
    members.start(2, f"{ADMIN}; w one; user app on >second; requirepass other", is_cut_off=True)
    # The files return to the dictionary in the order in which they are saved.
    files = members.processes[2].files
    before = {each: files.pop(each) for each in (LAST_START_FILE, SHARED_CONFIG_FILE)}
    (reply,) = members.ask(2, command)
    # Without a majority, a change of users is carried out but not confirmed.
    assert "the command was carried out" in str(reply) if name == "app" else reply == b"OK"
    saved = [each for each in files if each in before]
    members.processes[2].files = before | files
    members.start(2, f"{ADMIN}; {after}")
    if name == "app":
        assert members.accepted("app", "first second third") == [expected] * 3
    else:
        assert members.value(name) == expected
    if "other" not in after:
        assert members.accepted("default", "other") == ["*"] * 3
    assert saved == [LAST_START_FILE, SHARED_CONFIG_FILE], "a crash between the two would undo the command"


@pytest.mark.slow
def test_a_crash_after_saving_a_missed_command_does_not_let_an_older_edit_undo_it(tmp_path):
    members = Members(tmp_path, "w all")
    members.start(2, "w one", is_cut_off=True)
    members.run(10.0)
    members.order(0, "CONFIG SET w 2")
    process, peer = members.processes[2], members.processes[0]
    before, process.files = process.files, {}
    process.arrivals.append(turns.PeerOpened(peer.address.node))
    peer.arrivals.append(turns.PeerOpened(process.address.node))
    members.run(2.0)
    # The crash loses the files that were first saved after the shared config.
    saved = list(process.files)
    process.files = before | {name: process.files[name] for name in saved[: saved.index(SHARED_CONFIG_FILE) + 1]}
    members.start(2)
    assert members.value() == "2"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "set_to", "after", "expected", "said"),
    [
        ("w 1", "3", "w 2", "2", "write-quorum is now 2 (was 3), by an edit of the files on this node"),
        ("port 1", "all", "port 1; w quorum", "quorum", "write-quorum is now quorum"),
        ("w all; port 1", "", "port 1", "quorum", "write-quorum is now quorum"),
        ("w one; port 1", "all", "port 1", "all", "stays all, because the line that is gone was not in force"),
        ("w one", "all", "write-quorum ONE; max-siblings 5", "all", "that line counts only once it is edited"),
        ("w all", "", "w all; replication-factor 2", "all", "that takes a command: CONFIG SET replication-factor 2"),
    ],
)
def test_only_changed_lines_override_the_cluster(tmp_path, before, set_to, after, expected, said):
    members = Members(tmp_path, before)
    if set_to:
        members.order(1, f"CONFIG SET w {set_to}")
    assert said in members.start(0, after)
    assert (members.value(), members.value("replication-factor")) == (expected, "3")
    members.order(1, "CONFIG SET w one")
    members.start(0)
    assert members.value() == "one"


@pytest.mark.slow
def test_an_impossible_edit_waits_alone(tmp_path):
    members = Members(tmp_path, "port 1", format_in_use=3)
    members.order(0, "CONFIG SET r one")
    log = members.start(0, "pr 2; read-repair off; db1-write-quorum all")
    assert "primary-read-quorum has to wait: primary-read-quorum 2 is more than read-quorum 1" in log
    assert "db1-write-quorum has to wait: it needs format 4" in log
    assert (members.value("primary-read-quorum"), members.value("read-repair")) == ("0", "off")
    members.order(1, "CONFIG SET r 2")
    assert members.value("primary-read-quorum") == "2"


@pytest.mark.slow
def test_a_value_that_the_files_have_since_replaced_needs_the_majority(tmp_path):
    members = Members(tmp_path, "max-siblings 1")
    for number in (2, 3):
        members.start(0, f"max-siblings {number}")
    members.start(2, "max-siblings 2")
    assert members.value("max-siblings") == "3"
    members.start(0, "max-siblings 1")
    assert members.value("max-siblings") == "1"


@pytest.mark.slow
def test_a_replaced_line_of_the_founder_needs_the_majority_on_a_member_that_never_had_it(tmp_path):
    members = Members(tmp_path, "user app on >first")
    del members.processes[2].files[LAST_START_FILE]
    members.start(2, "")
    members.start(1, "user app on >second")
    assert "That edit waits until 2 of the 3 members have started with it" in members.start(2, "user app on >first")
    assert members.accepted("app", "first second") == ["second"] * 3


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--restore-users", "yes")])
def test_a_start_adds_no_rules_about_databases_that_other_nodes_would_not_know(tmp_path, options):
    members = Members(tmp_path, "user app on >p +@all", format_in_use=formats.DATABASE_RULES.format - 1)
    with pytest.raises(ConfigurationError, match="user app needs format 8, and the cluster uses format 7"):
        members.start(0, "user app on >p +@all db=1", *options)


# --- Lost lines.

WHOLE = "port 1; w all; user app on >first; user old on >first"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("right", "wrong"),
    [
        ({"conf": WHOLE}, {"conf": "port 1; bind 127.0.0.1"}),
        ({"conf": WHOLE}, {"conf": "# The configuration"}),
        ({"conf": WHOLE}, {"conf": "port 1; w all"}),
        ({"conf": "w all"}, {"conf": ""}),
        ({"conf": "port 1", "acl": "user app on >first"}, {"conf": "port 1", "acl": "# Users"}),
        ({"conf": "user a on; include more", "more": "user app on >first"}, {"more": ""}),
        ({"conf": "w all; include more", "more": "r all"}, {"conf": "w all"}),
        ({"conf": "w one; include more", "more": "w all"}, {"more": ""}),
        ({"conf": "acl-pubsub-default allchannels; w all", "acl": "user app on >first"}, {"conf": ""}),
    ],
)
def test_lines_that_vanish_together_change_nothing_and_neither_does_their_return(tmp_path, right, wrong):
    members = Members(tmp_path, **right)
    before = members.nodes[0].cluster.config
    for _ in range(2):
        assert members.roll(**wrong).count("That is no edit, so the cluster keeps") == 3
        assert members.nodes[0].cluster.config == before
    assert members.warned("files") == [0, 1, 2]
    members.order(0, "ACL SETUSER app on ~more", "CONFIG SET r 2 w 2")
    before = members.nodes[0].cluster.config
    assert "no edit" not in members.roll(**right)
    assert (members.nodes[0].cluster.config.users, members.value(), members.warned("files")) == (before.users, "2", [])


@pytest.mark.slow
def test_a_file_that_returns_with_one_line_less_removes_that_user(tmp_path):
    members = Members(tmp_path, "include more", more="user app on; user old on")
    members.start(0, more="")
    members.start(0, more="user app on")
    assert users(members) == ["app"]
    members.start(0, "port 1; user app on")
    members.start(0, "port 1")
    assert users(members) == []


@pytest.mark.slow
@pytest.mark.parametrize("conf", ["port 1; w all", f"requirepass secret; w all; sloppy-quorum no; {ADMIN}"])
def test_the_sample_file_on_one_member_neither_opens_it_nor_resets_a_quorum(tmp_path, conf):
    members = Members(tmp_path, conf)
    before = members.accepted("default", "secret")
    members.path(2).write_text(CONF.read_text())
    members.start(2)
    assert (members.value(), members.accepted("default", "secret")) == ("all", before)


@pytest.mark.slow
def test_the_sample_file_of_release_7_changes_nothing_and_leaves_no_trace(tmp_path):
    right = "w all; read-repair async; user app on >first"
    members = Members(tmp_path, right)
    members.start(2, 'requirepass ""; acl-pubsub-default resetchannels; w quorum; read-repair blocking')
    assert (members.value(), users(members), members.warned("files")) == ("all", ["app"], [2])
    members.start(2, right.replace("first", "second"))
    assert (members.accepted("app", "first second"), members.warned("files")) == (["second"] * 3, [0, 1])


@pytest.mark.slow
def test_deleting_lines_with_defaults_leaves_no_warning_and_holds_up_no_edit(tmp_path):
    defaults = "port 1; w quorum; read-repair blocking; acl-pubsub-default resetchannels"
    members = Members(tmp_path, defaults, acl="user app on; user old on")
    members.order(0, "CONFIG SET read-repair off")
    members.roll("port 1", acl="user app on ~new")
    assert (members.value("read-repair"), users(members), members.warned("files")) == ("off", ["app"], [])


# --- Saves.


@pytest.mark.slow
@either_quorum
@pytest.mark.parametrize("savers", [[0], [0, 1], [0, 1, 2]])
@pytest.mark.parametrize("command", ["ACL LOAD", "ACL SAVE"])
def test_a_saved_or_loaded_user_goes_when_its_line_is_deleted_everywhere(tmp_path, quorum, savers, command):
    members = Members(tmp_path, quorum, acl="user app on >first")
    if command == "ACL SAVE":
        members.order(0, "ACL SETUSER guest on >first")
    for index in savers:
        members.write(index, acl="user app on >first; user guest on >first")
        members.order(index, command)
    members.start(0, acl="user app on >first")
    assert users(members) == ["app", "guest"], "a container may have got its original file back"
    for index in (1, 2):
        members.start(index, acl="user app on >first")
    assert users(members) == ["app"]


@pytest.mark.slow
@either_quorum
@pytest.mark.parametrize("options", [(), ("--w", "one")])
def test_a_rewritten_file_undoes_no_later_change(tmp_path, quorum, options):
    members = Members(tmp_path, f"{quorum}; w one", *options)
    members.order(0, "CONFIG SET w all")
    for index in range(3):
        members.order(index, "CONFIG REWRITE")
    members.order(0, "CONFIG SET w 2")
    members.roll(None, *options)
    assert (members.value(), members.warned("files")) == ("2", [])


@pytest.mark.slow
def test_a_rebuild_reads_no_file_and_forgets_no_save(tmp_path):
    members = Members(tmp_path, "w all", acl="user app on >first")
    members.start(0, None, "--restore-users", "yes")
    members.order(0, "CONFIG SET w one", "CONFIG REWRITE", "ACL SETUSER later on", "CONFIG SET tls-ca-cert-dir /new")
    members.write(0, acl="user draft on nopass")
    members.rebuild(0)
    assert (members.value(), users(members), members.warned("rewrite")) == ("one", ["app", "later"], [0])


# --- Passwords.


@pytest.mark.slow
@either_quorum
@pytest.mark.parametrize("way", ["restart", "ACL LOAD"])
def test_no_file_restores_a_password_that_a_command_has_removed(tmp_path, quorum, way):
    members = Members(tmp_path, quorum, acl="user app on >first; user gone on >first; user off on >first")
    members.order(0, "ACL SETUSER app resetpass >leaked", "ACL SETUSER app resetpass >safe")
    members.order(0, "ACL DELUSER gone", "ACL SETUSER off off")
    edited = "user app on >leaked ~new; user gone on >first ~new; user off on >first ~new"
    if way == "restart":
        members.roll(acl=edited)
    else:
        members.write(1, acl=edited)
        members.order(1, way)
    assert [members.accepted(name, "first leaked safe")[2] for name in ("app", "gone", "off")] == ["safe", "", ""]
    assert b"~new" in members.ask(2, "ACL GETUSER app")[0]
    assert "user app keeps its present login, because its line has a login that was revoked" in "".join(
        map(members.log, range(3))
    )
    members.order(0, "ACL SETUSER app >first")
    members.roll(acl="user app on >first ~newer")
    assert members.accepted("app", "first leaked safe") == ["first"] * 3


@pytest.mark.slow
def test_acl_load_can_undo_acl_load_but_a_restart_cannot(tmp_path):
    members = Members(tmp_path, "", acl="user app on >first")
    for password in ("second", "third"):
        members.write(0, acl=f"user app on >{password}")
        members.order(0, "ACL LOAD")
    members.start(1, acl="user app on >second")
    assert members.accepted("app", "second third") == ["third"] * 3
    members.order(1, "ACL LOAD")
    assert members.accepted("app", "second third") == ["second"] * 3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("right", "opening"),
    [("requirepass first", 'requirepass ""'), ("user default on >first ~* +@all", "user default on nopass ~* +@all")],
)
def test_only_the_majority_opens_a_node(tmp_path, right, opening):
    members = Members(tmp_path, f"{ADMIN}; {right}")
    for conf in (ADMIN, f"{ADMIN}; {opening}"):
        members.start(2, conf)
        assert members.accepted("default", "first") == ["first"] * 3
    members.start(1, f"{ADMIN}; {opening}")
    members.start(0, f"{ADMIN}; {opening}")
    assert members.accepted("default", "first") == ["*"] * 3
    members.order(0, "CONFIG SET requirepass second")
    members.start(0)
    assert members.accepted("default", "second")[0] == "second"


@pytest.mark.slow
@either_quorum
@pytest.mark.parametrize("is_shared", [False, True])
def test_requirepass_is_rotated_node_by_node_and_can_be_rolled_back(tmp_path, quorum, is_shared):
    members = Members(tmp_path, f"{quorum}; {ADMIN}; requirepass first")
    if is_shared:
        members.order(0, "ACL SETUSER default >first")
    for new in ("second", "first"):
        for index in range(3):
            members.start(index, f"{quorum}; {ADMIN}; requirepass {new}")
            assert new in members.accepted("default", new)[index], "the probe of the chart reads the file"
            if index == 1:
                assert members.warned("revoked") == ([] if is_shared else [2])
        assert (members.accepted("default", "first second"), members.warned("revoked")) == ([new] * 3, [])
    assert not [name for name, content in members.processes[0].files.items() if b"second" in content]


@pytest.mark.slow
def test_only_an_agreed_password_replaces_the_one_that_a_node_keeps(tmp_path):
    members = Members(tmp_path, f"{MAJORITY}; {ADMIN}; requirepass first")
    members.start(2, f"{MAJORITY}; {ADMIN}; requirepass foreign")
    assert "keeps its former password" in members.start(2, f"{MAJORITY}; {ADMIN}")
    assert members.accepted("default", "first foreign") == ["first"] * 3


@pytest.mark.slow
@pytest.mark.parametrize("way", ["CONFIG SET", "restart"])
def test_acl_load_restores_no_requirepass_that_acl_save_has_written(tmp_path, way):
    members = Members(tmp_path, "requirepass first", acl=ADMIN)
    for index in range(3):
        members.order(index, "ACL SAVE")
    for index in range(3):
        if way == "restart":
            members.start(index, "requirepass second")
        else:
            members.order(index, "CONFIG SET requirepass second")
        assert members.warned("revoked") == list(range(index + 1, 3))
    members.order(0, "ACL LOAD")
    assert members.accepted("default", "first second") == ["second"] * 3


@pytest.mark.slow
def test_an_outdated_file_restores_no_requirepass_that_a_command_has_replaced(tmp_path):
    members = Members(tmp_path, f"{ADMIN}; requirepass first")
    for index in range(3):
        members.order(index, "CONFIG SET requirepass second", "CONFIG REWRITE")
    for _ in range(2):
        assert "because its password was revoked" in members.start(2, f"{ADMIN}; requirepass first")
        assert members.accepted("default", "first second") == ["second"] * 3


def as_release_7(members: Members, **fields: object) -> None:
    """Stop all members, and leave their small files as release 0.7.0 would."""
    for index, process in enumerate(members.processes):
        members.crash(index)
        last = msgspec.json.decode(process.files[LAST_START_FILE])
        kept = {name: last[name] for name in ("node", "directives", "users", "sources", "set_password")}
        process.files[LAST_START_FILE] = msgspec.json.encode(kept | {name: make(last) for name, make in fields.items()})
        config = shared_config.decode(process.files[SHARED_CONFIG_FILE])
        settings = {name: text for name, text in config.settings.items() if "baseline " not in name}
        process.files[SHARED_CONFIG_FILE] = shared_config.encode(msgspec.structs.replace(config, settings=settings))


@pytest.mark.slow
@pytest.mark.parametrize("is_upgraded", [False, True])
def test_acl_save_and_load_of_a_kept_password_lock_nobody_out(tmp_path, is_upgraded):
    members = Members(tmp_path, "port 1", acl=ADMIN)
    for index in range(3):
        members.order(index, "CONFIG SET requirepass first")
    if is_upgraded:
        as_release_7(members)
    members.roll()
    members.order(0, "ACL SAVE", "ACL LOAD")
    assert members.accepted("default", "first") == ["first"] * 3


# --- Upgrades.


@pytest.mark.slow
def test_what_release_7_has_saved_is_no_edit_but_its_removal_is(tmp_path):
    members = Members(tmp_path, "w all", acl="user app on >first")
    members.order(0, "ACL SETUSER guest on >first", "CONFIG SET w one")
    rules = shared_config.users_in(members.nodes[0].cluster.config)["guest"]
    as_release_7(
        members,
        rewritten=lambda _: {"write-quorum": "2", "read-quorum": "quorum"},
        saved_users=lambda last: last["users"] | {"guest": hashlib.sha256(last["node"].encode() + rules).hexdigest()},
    )
    members.roll("w 2")
    assert (members.value(), users(members), members.warned("files")) == ("one", ["app"], [])


@pytest.mark.slow
def test_without_a_record_of_the_last_start_no_line_is_an_edit(tmp_path):
    members = Members(tmp_path, "port 1")
    as_release_7(members)
    for process in members.processes:
        del process.files[LAST_START_FILE]
    members.roll("w 3; tombstone-grace 99; user app on >p")
    members.start(0, "w 3; tombstone-grace 98; user app on >p")
    assert (members.value(), members.value("tombstone-grace"), users(members)) == ("quorum", "98", [])
