"""Two running processes with one id are found out; a node that restarts is not."""

from __future__ import annotations

from respkv.transport.duplicate_ids import DuplicateIds, Process

NODE = "a1" * 20
MEMBER, LATER, NEW = (
    Process(is_new=False, started_ms=2),
    Process(is_new=False, started_ms=3),
    Process(is_new=True, started_ms=1),
)


def refused(*processes: Process) -> list[Process]:
    """Let processes dial one after the other, and return those that have to give way."""
    duplicate_ids, found = DuplicateIds(), []
    for process in processes:
        if duplicate_ids.must_yield(NODE, process):
            found.append(process)
        else:
            duplicate_ids.meet(NODE, process)
    return found


def test_a_node_may_restart_and_dial_often() -> None:
    assert refused(NEW, NEW, MEMBER, MEMBER, LATER, LATER) == []


def test_a_new_node_gives_way_to_a_member_whoever_comes_first() -> None:
    assert refused(MEMBER, NEW, MEMBER, NEW, MEMBER, NEW) == [NEW, NEW]
    assert refused(NEW, MEMBER, NEW, MEMBER) == [NEW]


def test_of_two_members_the_later_one_gives_way() -> None:
    assert refused(MEMBER, LATER, MEMBER, LATER) == [LATER]
    assert refused(LATER, MEMBER, LATER) == [LATER]
