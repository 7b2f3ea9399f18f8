"""Logs a client in as the user that its certificate names (`tls-auth-clients-user`)."""

from __future__ import annotations

from collections.abc import Sequence

from respkv.engine.acl import note_refusal
from respkv.engine.client import Client
from respkv.engine.context import Context
from respkv.engine.users import User


def user_of_certificate(context: Context, client: Client, names: Sequence[bytes]) -> User | None:
    """Return the first enabled user among the names in a verified certificate. If there is none, ACL LOG says so."""
    for name in names:
        user = context.users.get(name)
        if user is not None and user.is_on:
            return user
    if names:
        note_refusal(context, "tls-cert", b"", user=names[-1], client=client)
    return None
