"""Runs the same commands on a keyspace alone and on redis-server, and compares the replies."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import hiredis
from hypothesis import strategies as st

from respkv.datatypes.kinds.hashes import HASH_KIND
from respkv.datatypes.kinds.sets import SET_KIND
from respkv.errors import WrongTypeError
from tests.support.keyspace_alone import Leader
from tests.support.stock import StockConnection

Command = list[bytes]
Words = st.SearchStrategy[bytes] | st.SearchStrategy[list[bytes]]
END_TURN: Command = [b"end turn"]
"""Not a command: send the replica what was changed."""
RANDOM: Final = frozenset((b"SPOP", b"SRANDMEMBER", b"HRANDFIELD"))
"""Commands that choose elements at random."""


def forms(*lines: str, **words: Words) -> list[st.SearchStrategy[Command]]:
    """Generate commands from lines like "SADD key members". The words in small letters are names of strategies."""

    def form(line: str) -> st.SearchStrategy[Command]:
        drawn = [words[word] if word in words else st.just(word.encode()) for word in line.split()]
        return st.tuples(*drawn).map(
            lambda parts: [word for part in parts for word in ([part] if isinstance(part, bytes) else part)]
        )

    return [form(line) for line in lines]


def mostly(usual: list[bytes], *odd: bytes) -> st.SearchStrategy[bytes]:
    """Generate an odd word in one of twenty cases."""
    return st.sampled_from(usual * (20 * len(odd) // len(usual) + 1) + list(odd))


def options(*usual: str, odd: tuple[str, ...] = ()) -> st.SearchStrategy[list[bytes]]:
    """Generate one of these groups of words. In one of ten cases it is an odd one."""
    return st.sampled_from([line.encode().split() for line in (*usual * (10 * len(odd) // len(usual) + 1), *odd)])


def sequences(*commands: st.SearchStrategy[Command]) -> st.SearchStrategy[list[Command]]:
    """Generate long sequences of commands. Without a minimum, hypothesis would prefer sequences of five."""
    return st.lists(st.one_of(st.just(END_TURN), *commands), min_size=40, max_size=60)


def ask(leader: Leader, words: Command, *, resp: int) -> bytes:
    """Run a command on the keyspace. A plain SET and DEL do not need the rest of a node."""
    if words[0] == b"SET" and len(words) == 3:
        leader.db.set_string(words[1], words[2])
        leader.db.end()
        return b"+OK\r\n"
    if words[0] == b"DEL":
        existed = leader.db.delete(words[1])
        leader.db.end()
        return b":%d\r\n" % existed
    return leader(*words, resp=resp)


def compare(
    path: Path,
    commands: Sequence[Command],
    *,
    resp: int,
    unordered: frozenset[bytes] = frozenset(),
    without_times: Callable[[bytes], bytes] = bytes,
) -> None:
    """Run commands on both servers. The replies of `unordered` commands are sorted before they are compared."""
    leader = Leader()
    with StockConnection(path) as theirs:
        theirs.ask("FLUSHALL", f"HELLO {resp}")
        for words in commands:
            if words == END_TURN:
                leader.end_turn()
                continue
            held = elements(leader, words[1]) if words[0] in RANDOM else {}
            ours, expected = ask(leader, words, resp=resp), theirs.ask(words)
            if held and ours[:1] != b"-":
                check_choice(words, held, ours)
                assert shape(ours) == shape(expected), words
                if words[0] == b"SPOP":
                    # Both go on with the same members.
                    theirs.ask([b"DEL", words[1]], [b"SADD", words[1], *elements(leader, words[1])])
                continue
            if words[0] in unordered:
                ours, expected = (b"\r\n".join(sorted(reply.split(b"\r\n"))) for reply in (ours, expected))
            assert without_times(ours) == without_times(expected), words
    leader.end_turn()


def elements(leader: Leader, key: bytes) -> dict[bytes, bytes]:
    """Return the fields and values of a hash, or the members of a set."""
    for kind in (HASH_KIND, SET_KIND):
        with suppress(WrongTypeError):
            part = leader.db.read(key, kind)
            return {} if part is None else {name: part.get(name) or b"" for name in part.cells}
    return {}


def check_choice(words: Command, held: dict[bytes, bytes], reply: bytes) -> None:
    """Check that the reply has elements that existed, and repeats them only if the count is negative."""
    if len(words) == 2:
        assert decoded(reply) in held
        return
    names = list(decoded(reply))
    if len(words) == 4:
        pairs = names if reply[4:5] == b"*" else list(zip(names[::2], names[1::2], strict=True))
        assert all(held[name] == value for name, value in pairs)
        names = [name for name, _ in pairs]
    assert set(names) <= held.keys()
    assert words[2][:1] == b"-" or len(set(names)) == len(names)


def decoded(reply: bytes) -> Any:
    reader = hiredis.Reader()
    reader.feed(reply)
    return reader.gets()


def shape(reply: bytes) -> list[bytes]:
    """Return the lines that open arrays, maps and sets."""
    return [line for line in reply.split(b"\r\n") if line[:1] in {b"*", b"%", b"~", b"_"}]
