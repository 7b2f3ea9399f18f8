"""Aliases, synonyms and dictionaries are named. No server of the tests has search, so its replies are given here."""

from __future__ import annotations

from typing import Any

import pytest
import redis

from respkv.cli.copy_commands import TERMINAL
from respkv.client.connection import Address
from respkv.client.redis_node import RedisNode
from respkv.copying.index_aliases import aliases_of
from respkv.copying.index_extras import Extras
from respkv.copying.redis_indexes import find_indexes, shown_index
from respkv.copying.tally import Tally

VALKEY = b"valkey_version:9.0.0\r\n"


class Searching(RedisNode):
    def __init__(self, replies: dict[bytes, Any]) -> None:
        super().__init__(Address("127.0.0.1", 1))
        self._replies = {b"INFO all": b"", **replies}

    def _send(self, commands: Any) -> list[Any]:
        unknown = redis.ResponseError("unknown command")
        return [b"OK" if each[0] == b"SELECT" else self._replies.get(b" ".join(each), unknown) for each in commands]


@pytest.mark.parametrize(
    ("replies", "lost", "unseen"),
    [
        ({b"FT.SYNDUMP i": []}, "", "PHONETIC, TEMPORARY, dictionaries, aliases."),
        ({b"FT.SYNDUMP i": [b"tea", [b"1"]]}, "the synonyms of the search index i", "aliases."),
        ({b"FT.SYNDUMP i": redis.exceptions.NoPermissionError()}, "", "synonyms (the user lacks +ft.syndump)"),
        ({b"FT.ALIASLIST i": []}, "", "dictionaries."),
        ({b"FT.ALIASLIST i": [b"live"]}, "", "dictionaries."),
        ({b"INFO all": VALKEY, b"FT._ALIASLIST": [[b"live", b"i"]]}, "", ""),
        ({b"INFO all": VALKEY}, "", ""),
        ({b"INFO all": b"cmdstat_FT.ALIASADD:calls=2,failed_calls=1"}, "the aliases of FT.ALIASADD", "dictionaries."),
        ({b"INFO all": b"cmdstat_FT.ALIASADD:calls=1\r\ncmdstat_FT.ALIASDEL:calls=1"}, "", "aliases."),
        ({b"INFO all": b"cmdstat_FT.DICTADD:calls=1"}, "the dictionaries", "TEMPORARY"),
    ],
)
def test_what_is_lost_fails_and_what_is_unseen_warns_once(
    replies: dict[bytes, Any], lost: str, unseen: str, capsys: pytest.CaptureFixture[str]
) -> None:
    extras, tally = Extras(TERMINAL), Tally("copied")
    for _ in range(2):
        extras.name_lost(Searching(replies), {0: [b"i"]}, tally, shown=shown_index)
    assert (tally.failed_count, lost in "".join(tally.failures())) == (2 if lost else 0, True)
    said = " ".join(capsys.readouterr().err.split())
    assert (said.count("warning"), unseen in said) == (bool(unseen), True)


@pytest.mark.parametrize(("info", "count"), [(b"redis_version:8.0.0", 1), (VALKEY, 16)])
def test_only_redis_lists_the_indexes_of_database_0_in_all_others(info: bytes, count: int) -> None:
    assert len(find_indexes(Searching({b"INFO": info, b"FT._LIST": [b"i"]}), Tally("copied"))) == count


@pytest.mark.parametrize(
    "replies",
    [
        {b"FT.ALIASLIST i": [b"b", b"a"], b"FT.ALIASLIST j": []},
        {b"FT._ALIASLIST": [[b"b", b"i"], [b"a", b"i"], [b"c", b"other"]]},
        {b"FT.ALIASLIST": [b"b", b"i", b"a", b"i"]},
    ],
)
def test_aliases_are_read_in_the_form_of_each_server(replies: dict[bytes, Any]) -> None:
    assert aliases_of(Searching(replies), [b"i", b"j"]) == {b"i": [b"a", b"b"], b"j": []}
