"""Reports the search features of a source that are not copied.

These are synonyms, dictionaries, PHONETIC and TEMPORARY, which respkv lacks, and aliases that the source does not list.
FT.INFO shows none of them.

Rule: A feature that is known to be in use counts as a failure. Features that the source cannot list get one warning.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from redis.exceptions import NoPermissionError

from respkv.client.connection import pairs_of
from respkv.client.redis_node import RedisNode
from respkv.copying.index_aliases import aliases_of
from respkv.copying.reporter import Reporter
from respkv.copying.tally import Tally

_NO_ALIASES: Final = "the source does not list them. Send FT.ALIASADD to the cluster for each"
_NO_SYNONYMS: Final = "respkv has no synonyms, so queries find fewer documents"


def is_redis(info: Mapping[str, str]) -> bool:
    """Return whether INFO is that of Redis. The search of Valkey and of respkv differs from it."""
    return "valkey_version" not in info and "respkv_version" not in info


class Extras:
    """Looks for these features, and remembers whether the warning was given."""

    def __init__(self, reporter: Reporter) -> None:
        self._reporter = reporter
        self._has_warned = False

    def name_lost(
        self, source: RedisNode, names: Mapping[int, list[bytes]], tally: Tally, *, shown: Callable[[bytes], bytes]
    ) -> None:
        """Add what these indexes lose to the tally. `names` is by database, and `shown` formats a name for the user."""
        if not names:
            return
        (reply,) = source.ask([b"INFO", b"all"])
        info = {name.lower(): text for name, text in pairs_of(reply).items()} if isinstance(reply, bytes) else {}
        if "respkv_version" in info:
            return
        unseen = ["PHONETIC", "TEMPORARY", "dictionaries"] if is_redis(info) else []
        for number, listed in names.items():
            tally.enter(number)
            node = source.in_database(number)
            if aliases_of(node, listed) is None:
                unseen += _name_counted_aliases(info, tally)
            for name in listed if is_redis(info) else ():
                (synonyms,) = node.ask([b"FT.SYNDUMP", name])
                if isinstance(synonyms, NoPermissionError):
                    unseen.append("synonyms (the user lacks +ft.syndump)")
                elif isinstance(synonyms, list) and synonyms:
                    tally.fail_in_part(b"the synonyms of " + shown(name), _NO_SYNONYMS)
        tally.enter(0)
        if _calls(info, "dictadd"):
            tally.fail_in_part(b"the dictionaries of FT.DICTADD", "respkv has no FT.SPELLCHECK, which uses them")
        if unseen and not self._has_warned:
            self._has_warned = True
            self._reporter.complain(
                f"warning: the source does not show {', '.join(dict.fromkeys(unseen))}. "
                "If its indexes use any of these, they arrive without them"
            )


def _name_counted_aliases(info: Mapping[str, str], tally: Tally) -> list[str]:
    """Note a failure if INFO counts more added than deleted aliases. Return the features that stay unknown."""
    if _calls(info, "aliasadd") + _calls(info, "aliasupdate") > _calls(info, "aliasdel"):
        tally.fail_in_part(b"the aliases of FT.ALIASADD or FT.ALIASUPDATE", _NO_ALIASES)
        return []
    return ["aliases"] if is_redis(info) else []


def _calls(info: Mapping[str, str], command: str) -> int:
    """Return how often a command of search has succeeded since the server started."""
    text = info.get(f"cmdstat_ft.{command}", "")
    counts = dict(each.partition("=")[::2] for each in text.split(","))
    return int(counts.get("calls", 0)) - int(counts.get("failed_calls", 0))
