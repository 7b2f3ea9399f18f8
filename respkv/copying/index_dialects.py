"""Warns if the two sides of a copy have different default dialects, in which the same query finds other documents.

The setting is not copied, because it also applies to the other indexes of the side that is written to.
"""

from __future__ import annotations

from typing import Final

from respkv.client.redis_node import RedisNode

_DIRECTIVE: Final = "search-default-dialect"
_MODULE_OPTION: Final = "DEFAULT_DIALECT"
"""Its name in FT.CONFIG, before Redis 8."""
_ONLY_DIALECT: Final = "2"
"""That of Valkey, and of the releases of respkv without the directive."""


def dialect_warning(source: RedisNode, cluster: RedisNode) -> str:
    """Return the warning, or an empty string if both sides are known to agree."""
    (theirs, _), (ours, setting) = _dialect_of(source), _dialect_of(cluster)
    if not (theirs and ours):
        return (
            f"warning: {_DIRECTIVE} is not copied, and {cluster.called if theirs else 'the source'} does not show it. "
            "If the two sides differ, queries without DIALECT change their meaning. The default of Redis is 1, "
            "and that of respkv is 2"
        )
    if theirs == ours:
        return ""
    advice = f"send `{setting} {theirs}` to {cluster.called}" if setting else "rewrite them"
    return (
        f"warning: {_DIRECTIVE} is not copied: it is {theirs} in the source, and {ours} in {cluster.called}. "
        f"To keep the meaning of queries without DIALECT, {advice}"
    )


def _dialect_of(node: RedisNode) -> tuple[str, str]:
    """Return the default dialect and the command that sets it. Each is empty if it is unknown."""
    (reply,) = node.ask([b"CONFIG", b"GET", _DIRECTIVE.encode()])
    if isinstance(reply, list) and reply:
        return reply[1].decode(), f"CONFIG SET {_DIRECTIVE}"
    info = node.info()
    if "valkey_version" in info or ("respkv_version" in info and reply == []):
        return _ONLY_DIALECT, ""
    (reply,) = node.ask([b"FT.CONFIG", b"GET", _MODULE_OPTION.encode()])
    if isinstance(reply, list) and reply:
        return reply[0][1].decode(), f"FT.CONFIG SET {_MODULE_OPTION}"
    return "", ""
