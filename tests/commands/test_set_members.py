"""The commands for set members that expire, and the other commands on such sets. No packaged Redis has them yet."""

from __future__ import annotations

import pytest

from respkv.commands.shared.elements import sifted
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.kinds.sets import SET_KIND
from respkv.datatypes.types.unexpired import UnexpiredCells
from tests.support.beside_redis import decoded
from tests.support.database_clients import messages
from tests.support.harness import World
from tests.support.keyspace_alone import Leader


def ask(leader: Leader, line: str) -> object:
    return decoded(leader(*line.split()))


def check(leader: Leader, *steps: tuple[str, object]) -> None:
    assert [(line, ask(leader, line)) for line, _ in steps] == list(steps)
    leader.end_turn()


def test_saddex() -> None:
    check(
        Leader(),
        ("SADDEX k MXX MEMBERS 1 a", 0),
        ("SADDEX k PXAT 1 MEMBERS 1 a", 1),
        ("EXISTS k", 0),
        ("SADDEX k MEMBERS 4 a b c d mnx EX 100", 1),
        ("SADDEX k MNX MEMBERS 2 a e", 0),
        ("SADDEX k MXX MEMBERS 2 a e", 0),
        ("SADDEX k MXX PX 1500 MEMBERS 1 a", 1),
        ("SADDEX k MEMBERS 1 b", 1),
        ("SADDEX k KEEPTTL MEMBERS 1 c", 1),
        ("SADDEX k KEEPTTL MEMBERS 2 c f", 1),
        ("SADD k d", 0),
        ("SPEXPIRE k 200000 GT MEMBERS 2 b d", [0, 1]),
        ("STTL k MEMBERS 6 a b c d e f", [2, -1, 100, 200, -2, -1]),
        ("SADDEX k EXAT 1 MEMBERS 2 a e", 1),
        ("SCARD k", 4),
    )


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ("EX 100 MXX", "missing MEMBERS argument"),
        ("MEMBERS 0 a", "invalid number of members"),
        ("MEMBERS 2 a", "wrong number of arguments"),
        ("MEMBERS 1 a b", "unknown argument: b"),
        ("FNX MEMBERS 1 a", "unknown argument: FNX"),
        ("MNX MXX MEMBERS 1 a", "Only one of MXX or MNX arguments can be specified"),
        ("MEMBERS 1 a EX", "missing expire time"),
        (f"PX {2**48} MEMBERS 1 a", "invalid expire time in 'saddex' command"),
    ],
)
def test_errors_of_saddex(arguments: str, text: str) -> None:
    assert Leader()("SADDEX", "k", *arguments.split()) == f"-ERR {text}\r\n".encode()


@pytest.mark.slow_cases
@pytest.mark.parametrize("count", [4, 2000], ids=["small", "large"])
def test_no_command_shows_a_member_that_has_expired_and_is_still_stored(count: int) -> None:
    leader = Leader()
    leader("SADDEX", "k", "PX", 1500, "MEMBERS", count, *range(count))
    for line in ("SADDEX k PX 2500 MEMBERS 1 late", "SADD other 0 late", "ZADD z 1 0 1 late"):
        ask(leader, line)
    payload = decoded(leader("DUMP", "k"))
    leader.at(leader.turn.wall_ms + 1500)
    leader("RESTORE", "restored", 0, payload)
    leader("RESTORE", "dumped", 0, decoded(leader("DUMP", "k")))
    lists = ["SMEMBERS k", "SRANDMEMBER k 5", "SORT k ALPHA", "SUNION k k", "SINTER k other", "SINTER other k"]
    lists += ["SDIFF k none", "ZINTER 2 k z", "ZUNION 1 k", "ZDIFF 2 k none"]
    ones = ["SCARD k", "SINTERCARD 2 k other", "ZINTERCARD 2 z k", "COPY k copy", "SUNIONSTORE union k"]
    copies = ["copy", "union", "restored", "dumped"]
    check(
        leader,
        *((line, [b"late"]) for line in lists),
        *((line, 1) for line in ones),
        *((f"SPTTL {key} MEMBERS 2 0 late", [-2, 1000]) for key in copies),
        *((line, 0) for line in ("SISMEMBER k 0", "SREM k 0", "SMOVE k other 1", "SADDEX k MXX MEMBERS 1 0")),
        ("SDIFF other k", [b"0"]),
        ("ZDIFF 2 z k", [b"0"]),
        ("SMISMEMBER k 0 late", [0, 1]),
        ("SSCAN k 0", [b"0", [b"late"]]),
        ("SRANDMEMBER k -3", [b"late"] * 3),
        ("SPERSIST k MEMBERS 1 0", [-2]),
        ("SMOVE k k late", 1),
        ("SADD k 1", 1),
        ("SADDEX k MNX KEEPTTL MEMBERS 1 2", 1),
        ("SPTTL k MEMBERS 3 1 2 late", [-1, -1, 1000]),
        ("SREM k 1 2", 2),
        ("SPOP k", b"late"),
        ("EXISTS k", 0),
    )


@pytest.mark.slow
def test_a_large_spop_takes_only_unexpired_members_and_their_expiries() -> None:
    leader = Leader()
    leader("SADDEX", "k", "PX", 100, "MEMBERS", 500, *range(500))
    leader("SADDEX", "k", "PX", 200, "MEMBERS", 1500, *range(500, 2000))
    leader.at(leader.turn.wall_ms + 100)
    popped = set(map(int, decoded(leader("SPOP", "k", 1200))))
    assert (len(popped), min(popped) >= 500) == (1200, True)
    check(leader, ("SCARD k", 300), (f"SADD k {min(popped)}", 1))
    leader.at(leader.turn.wall_ms + 100)
    check(leader, ("SMEMBERS k", [b"%d" % min(popped)]))


def test_the_view_raises_in_the_methods_that_it_lacks() -> None:
    leader = Leader()
    leader("SADDEX", "k", "PX", 100, "MEMBERS", 1, "gone")
    leader("SADD", "k", "kept")
    leader.at(leader.turn.wall_ms + 100)
    view = leader.db.read(b"k", SET_KIND).cells
    assert isinstance(view, UnexpiredCells)
    assert sifted(Cells({b"gone": b"", b"kept": b""}), [view], is_in=True) == [b"kept"]
    calls = [view.sections, view.together, view.pack_in_pieces, view.has_only_single_entries, view.first, view.last]
    calls += [lambda: list(view.items()), lambda: view.ranges(0, 1), lambda: view.rank(b"kept")]
    calls += [lambda: view.put(b"new", b""), lambda: view.remove(b"kept")]
    for call in calls:
        with pytest.raises((AssertionError, NotImplementedError)):
            call()


@pytest.mark.slow
def test_events() -> None:
    world = World(3, notify_keyspace_events="Egs")
    client, listener = world.connect(0), world.connect(1)
    listener.ask("PSUBSCRIBE __keyevent*")
    for line, expected in [
        ("SADDEX k PXAT 1 MEMBERS 1 a", ""),
        ("SADDEX k MEMBERS 3 a b c", "sadd"),
        ("SEXPIRE k 100 MEMBERS 2 a b", "sexpire"),
        ("SEXPIRE k 100 NX MEMBERS 1 a", ""),
        ("SPERSIST k MEMBERS 1 a", "spersist"),
        ("SPERSIST k MEMBERS 1 a", ""),
        ("SEXPIREAT k 1 MEMBERS 1 a", "srem"),
        ("SADDEX k PX 1 MEMBERS 1 d", "sadd sexpire sexpired"),
        ("SADDEX k PXAT 1 MEMBERS 2 b c", "srem del"),
        ("SADDEX k PX 1 MEMBERS 1 d", "sadd sexpire sexpired del"),
        ("SADDEX k EX 100 MEMBERS 3 a b stays", "sadd sexpire"),
        ("SMOVE k {k} a", "srem sadd sexpire"),
        ("SADD k a", "sadd"),
        ("SMOVE k {k} a", "srem spersist"),
        ("SADD other b", "sadd"),
        ("SMOVE k other b", "sexpire srem"),
    ]:
        client.ask(line)
        world.run(0.5)
        assert [each[2].partition(b":")[2].decode() for each in messages(world, listener)] == expected.split(), line
