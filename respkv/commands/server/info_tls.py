"""INFO tls: which certificates a node uses and when they expire, under the field names of Valkey."""

from __future__ import annotations

from typing import Any

from respkv.engine.context import Context


def tls_fields(context: Context) -> dict[str, Any]:
    """The serial is `none` if there is no such certificate. The seconds are 0 then, and after the expiry."""
    certificates = context.facts.certificates
    fields: dict[str, Any] = {}
    for role in ("server", "client", "ca"):
        found = certificates.contexts.first_to_expire(role) if certificates else None
        left_s = found.expires_at - context.turn.wall_ms // 1000 if found else 0
        fields[f"tls_{role}_cert_serial"] = found.serial if found else "none"
        fields[f"tls_{role}_cert_expires_in_seconds"] = max(left_s, 0)
    return fields
