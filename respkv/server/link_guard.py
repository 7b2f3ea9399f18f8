"""Applies a changed secret, `tls-cluster` or certificate to the links that are open.

A link between nodes is authenticated only when it opens. So after credentials have changed, `LinkGuard` checks the open
links against the new settings, and renews or closes them.

Rule 1: A link that the policy does not accept any more is closed. CONFIG SET refuses a change that would do this to a
live member, because the operator has skipped a step then.
Rule 2: After a change, a node renews the links that it has dialled (see `links`). It also renews one when the link in
the other direction comes with other credentials, which shows that the peer has changed.
Rule 3: A link to a live member stays open if its renewal fails, and the log and `respkv status` say so. Certificate
files may be replaced on all nodes at once, which read them at different times.
"""

from __future__ import annotations

from respkv.config.founders import is_loopback
from respkv.config.link_policy import LinkPolicy, policy_of
from respkv.config.settings import Settings
from respkv.engine.process_facts import ProcessFacts
from respkv.ids import NodeId
from respkv.server.peers import OutgoingLink, PeerChannel, Peers

SECRET_STEPS = "first give all nodes the new cluster-secret, with the old one as cluster-secret-previous"
TLS_STEPS = "first set tls-cluster optional on all nodes"


class LinkGuard:
    """Compares the open links with the directives."""

    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self._policy = peers.policy()
        self._authorities = self._trusted()
        self._is_exposed = not self._policy.admits_anybody and not all(map(is_loopback, peers.sockets.settings.bind))
        """Whether other machines can reach the port for nodes, which is opened at the start."""

    def refusal(self, trial: Settings) -> str:
        """Return why CONFIG SET must not change the directives to these, or an empty string."""
        policy, live = policy_of(trial), self._live()
        if policy == self._peers.policy():
            return ""
        if policy.admits_anybody and self._is_exposed:
            return "without a secret, anybody who reaches the cluster port could read and change everything"
        for peer, link in self._open_links():
            if peer in live and (objection := policy.objection(link.credentials)):
                steps = TLS_STEPS if link.credentials.secret in policy.secrets else SECRET_STEPS
                return f"it would cut off node {peer[:8]}, whose link {objection}: {steps}, and wait two seconds"
        for peer, channel in self._peers.incoming.items():
            if peer in live and policy.tls == "no" and channel.demands_tls():
                return f"it would cut off node {peer[:8]}, which demands TLS: {TLS_STEPS}, and wait two seconds"
        return ""

    def check(self) -> None:
        """Close the links that are not accepted any more, and start the renewal of outdated ones."""
        peers, policy = self._peers, self._peers.policy()
        if policy != self._policy:
            self._log_change(policy)
        for peer, link in self._open_links():
            if objection := policy.objection(link.credentials):
                self._close(peer, link, objection)
        authorities = self._trusted()
        if not self._authorities <= authorities:
            # Live members renew their links. Any other node has to show its certificate again.
            live = self._live()
            for peer, link in self._open_links():
                if peer not in live and link.credentials.has_tls:
                    self._close(peer, link, "may rely on a CA that is not trusted any more")
        self._policy, self._authorities = policy, authorities
        for outgoing in peers.links.values():
            if peers.is_outdated(outgoing):
                outgoing.wants_dialler.set()
        self._count_links(peers.sockets.node.context.facts)

    def _count_links(self, facts: ProcessFacts) -> None:
        used = [link.credentials for _, link in self._open_links()]
        failing = [link for link in self._peers.links.values() if link.renewal_problem]
        facts.links_without_tls = sum(not each.has_tls for each in used)
        facts.links_with_previous_secret = sum(each.secret == self._policy.previous for each in used)
        facts.links_not_renewed = sum(map(self._peers.is_outdated, failing))

    def _log_change(self, policy: LinkPolicy) -> None:
        sockets, before = self._peers.sockets, self._policy
        secrets = "two secrets" if policy.previous else "no secret" if policy.admits_anybody else "one secret"
        sockets.on_event("notice", f"links to other nodes now accept {secrets}, with tls-cluster {policy.tls}")
        is_stricter = not set(before.secrets) <= set(policy.secrets) or policy.tls not in {before.tls, "optional"}
        if is_stricter and (unreachable := sockets.node.cluster.members - self._live() - {sockets.node.me}):
            names = ", ".join(sorted(node[:8] for node in unreachable))
            sockets.on_event("warning", f"these nodes are down, and cannot return without the same change: {names}")

    def _close(self, peer: NodeId, link: PeerChannel | OutgoingLink, objection: str) -> None:
        self._peers.sockets.on_event("warning", f"closing a link of node {peer[:8]}, which {objection}")
        if isinstance(link, PeerChannel):
            self._peers.close_incoming(link, objection)
        else:
            self._peers.close_link(link, objection)

    def _open_links(self) -> list[tuple[NodeId, PeerChannel | OutgoingLink]]:
        return [*self._peers.incoming.items(), *self._peers.links.items()]

    def _live(self) -> frozenset[NodeId]:
        node = self._peers.sockets.node
        return frozenset(node.coordinator.table.reachable & node.cluster.members)

    def _trusted(self) -> frozenset[object]:
        return frozenset(self._peers.certificates.contexts.loaded.get("ca", ()))
