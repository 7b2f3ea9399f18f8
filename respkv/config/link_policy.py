"""What a node's directives demand of its links to other nodes: which secrets, and whether TLS.

A cluster changes either of them in two steps. In the first, each node accepts the old and the new way
(`cluster-secret-previous`, `tls-cluster optional`). In the second, it stops accepting the old one.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from respkv.config.directives import NO_PREVIOUS_SECRET
from respkv.config.settings import Settings

NO_SECRET = b"respkv on loopback without a secret"
"""Everybody knows it. So a node that accepts it has its port for other nodes only on the loopback interface."""


class Credentials(NamedTuple):
    """How an open link was established."""

    secret: bytes
    has_tls: bool


class LinkPolicy(NamedTuple):
    """Which links a node accepts."""

    secret: bytes
    previous: bytes
    """Empty unless the secret is being changed."""
    tls: str
    """`no`, `optional` or `yes`."""

    @property
    def secrets(self) -> tuple[bytes, ...]:
        return (self.secret, self.previous) if self.previous else (self.secret,)

    @property
    def admits_anybody(self) -> bool:
        return NO_SECRET in self.secrets

    def objection(self, link: Credentials) -> str:
        """Return why a link must not be used, or an empty string."""
        if link.secret not in self.secrets:
            return "uses a secret that is neither cluster-secret nor cluster-secret-previous"
        if self.tls == "yes" and not link.has_tls:
            return "has no TLS"
        return ""


def policy_of(settings: Settings) -> LinkPolicy:
    previous = settings.cluster_secret_previous
    return LinkPolicy(
        secret=settings.cluster_secret.encode("utf-8", "surrogateescape") or NO_SECRET,
        previous=NO_SECRET if previous == NO_PREVIOUS_SECRET else previous.encode("utf-8", "surrogateescape"),
        tls="yes" if settings.tls_replication else settings.tls_cluster,
    )


def policy_problems(settings: Settings) -> Iterator[str]:
    """Yield the impossible combinations, by the rule of `checks`."""
    policy = policy_of(settings)
    if policy.previous == policy.secret:
        yield "cluster-secret-previous must differ from cluster-secret, which has to be the new secret"
    if settings.tls_replication and settings.tls_cluster == "optional":
        yield "tls-cluster optional accepts links without TLS, but tls-replication yes refuses them: remove that"


def unfinished_changes(settings: Settings, *, links_not_renewed: int) -> str:
    """Return the changes that wait for another step, as the words of `published.UNFINISHED`."""
    waiting = {
        "secret": bool(settings.cluster_secret_previous),
        "tls": settings.tls_cluster == "optional",
        "renewal": bool(links_not_renewed),
    }
    return ",".join(word for word, is_waiting in waiting.items() if is_waiting)
