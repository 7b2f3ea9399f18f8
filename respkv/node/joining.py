"""Lets a fresh node find its cluster, and lets others join this one. Pure.

A node is fresh until it belongs to a cluster. It asks every node that it reaches whether it may join. One that has a cluster adds it to
the ring, and sends it the ring. Then partitions move to it: see `repair.ring_changes`. If nobody has one, see `founding`.

Rule 1: the addresses of `cluster-nodes` are only a way to find others. Once a node knows the ring, it learns the addresses of the members
by gossip.
Rule 2: links go in one direction, so a node dials everybody who asks to join.
Rule 3: a node also asks the members that it has a link to and does not hear. Perhaps they have lost its address, because they restarted
soon after it had joined. Or it was removed from the ring while it was away. And it asks strangers at the addresses of members, because
these may be members that have lost their disks, and must hear of the cluster before they found another one.
Rule 4: nodes that ask at about the same time are added together, by the node that decides about changes of the ring. The others add them
only if it does not.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence

import msgspec

from respkv.cluster.choosing import Choosing
from respkv.cluster.gossip import Membership
from respkv.cluster.live_nodes import LiveNodes
from respkv.cluster.state import ClusterState
from respkv.config.checks import is_loopback, is_wildcard
from respkv.config.cluster_value import ClusterValue
from respkv.config.founders import MemberAddress
from respkv.coordinator.operations import Operations
from respkv.errors import ClientError
from respkv.ids import NodeId
from respkv.node.founding import Application, NotYetError, digest_of, founders_among
from respkv.placement.ring import Member, Ring, first_ring
from respkv.resp.writer import OK
from respkv.transport import border
from respkv.transport.steps import Ask, Call, Steps

CALL = "join"
ADDRESSES_FILE = "addresses"
ASK_S = 0.5
ANSWER_S = 1.0
LISTEN_S = 0.5
LISTEN_FAR_S = 2.0
"""How long a node runs before it founds a cluster, on a loopback address and elsewhere. Members of an older one need this time to notice
that it is back: a dial to a machine without power takes 0.9 s, and the next one follows 0.3 s later."""
PATIENCE_S = 5.0
"""After this time the log says why a node still belongs to no cluster."""
GATHER_S = 0.5
OTHERS_GATHER_S = 10.0
"""How long the node that decides about changes, and all others, wait for more nodes that want to join."""
APPLICATION_S = 4 * ASK_S
"""How long the wish to join counts unless it is repeated."""
SAVE_S = 1.0
GUEST_S = 10.0
"""How long a node is dialled that has asked to join, and one that has left the ring."""


_encode = msgspec.msgpack.Encoder().encode
_decode = border.reader(Application)


def _decode_answer(answer: bytes) -> Application | None:
    """Return what a node without a cluster says about itself, or None if it has one."""
    return None if answer == OK else _decode(answer)


def saved_addresses(content: bytes) -> list[MemberAddress]:
    """Read the small file of addresses. Those from CLUSTER MEET have no ids."""
    lines = [line.split(",") for line in content.decode().split()]
    return [MemberAddress(host=host, port=int(port), cluster_port=int(other), node="".join(node)) for host, port, other, *node in lines]


class Joining:
    """Asks to join, and adds others."""

    def __init__(
        self,
        *,
        me: MemberAddress,
        seeds: Sequence[MemberAddress],
        cluster: ClusterState,
        live: LiveNodes,
        membership: Membership,
        operations: Operations,
        choosing: Choosing,
        has_keys: Callable[[], bool],
        save_file: Callable[[str, bytes], None],
    ) -> None:
        """`seeds` are the addresses of `cluster-nodes`, and those that the last process knew."""
        self._me = me
        self.seeds = list(seeds)
        self._cluster = cluster
        self._live = live
        self._membership = membership
        self._operations = operations
        self._choosing = choosing
        self._has_keys = has_keys
        self._save_file = save_file
        self._is_invited = True
        self._has_warned = False
        """Whether the log says that nobody can join this node."""
        self._saved: tuple[str, ...] = ()
        """The addresses in the small file."""
        self._save_at = cluster.turn.now + SAVE_S
        self._ask_at = 0.0
        self._is_adding = False
        self._began_at = cluster.turn.now
        self._found_from = self._began_at + (LISTEN_S if is_loopback(me.host) else LISTEN_FAR_S)
        self._listed: Sequence[MemberAddress] = ()
        """The nodes of `cluster-nodes`, if this one may found a cluster with them."""
        self._founding_value: ClusterValue | None = None
        self._heard_of_cluster_at = -math.inf
        self.problem = ""
        """Why this node belongs to no cluster yet, or has not the one that it should have."""
        self._met_other_at = -math.inf
        self._told_problem = ""
        """What the log has said about it."""
        self._member_at = cluster.turn.now
        """When the ring named this node last."""
        self._guests: dict[NodeId, tuple[MemberAddress, float]] = {}
        """Nodes outside of the ring that are dialled nevertheless, and until when."""
        self._applicants: dict[NodeId, tuple[Member, float]] = {}
        """Nodes that want to join, and since when."""

    def restore(self, content: bytes | None, *, listed: Sequence[MemberAddress] = (), value: ClusterValue | None = None) -> None:
        """Load the small file of addresses.

        A node without a cluster has one only after CLUSTER MEET, which names where to join, or CLUSTER RESET. Otherwise it may found a
        cluster with the `listed` nodes, and the settings in `value`.
        """
        self._founding_value = value
        if content is None:
            self._listed = listed
        else:
            self._is_invited = self._cluster.is_founded or bool(content)
            self._saved = tuple(content.decode().split())

    # --- Whom to dial.

    def addresses(self) -> list[MemberAddress]:
        """Return the addresses to which this node should have a link."""
        now = self._cluster.turn.now
        self._guests = {node: guest for node, guest in self._guests.items() if guest[1] > now}
        members = self._membership.addresses()
        found = members + [address for address, _ in self._guests.values()]
        # Gossip brings the addresses of the other members soon after the first link is open.
        knows_all = len(members) >= self._cluster.members_count - 1
        is_alone = self._cluster.members_count == 1
        if not self._cluster.is_founded or is_alone or not knows_all or not self._live.has_majority():
            found += self.seeds
        return [address for address in found if address.place != self._me.place]

    def guests(self) -> dict[NodeId, MemberAddress]:
        """Return where the nodes are that have asked to join. One may die before gossip brings its address."""
        return {node: address for node, (address, _) in self._guests.items()}

    def see_off(self, former: Sequence[MemberAddress]) -> None:
        """Keep links to nodes that have left the ring for a while, so that they hear of it.

        Save where the others are. If one loses its disk before this node has restarted, only its address shows who replaces it.
        """
        until = self._cluster.turn.now + GUEST_S
        self._guests |= {address.node: (address, until) for address in former}
        self._save_addresses()

    # --- Asking.

    def next_due(self) -> float:
        return min(self._ask_at, self._add_at()) if self._applicants and not self._is_adding else self._ask_at

    def ask_soon(self) -> None:
        """Ask again with the next turn, because another node can be reached now."""
        self._ask_at = self._cluster.turn.now

    def _save_addresses(self) -> None:
        members = self._membership.addresses()
        known = {f"{each.host},{each.port},{each.cluster_port},{each.node}" for each in members}
        if len(members) < self._cluster.members_count - 1:
            # Until gossip has brought all addresses, the last process may have known others that are still right.
            known.update(self._saved)
        present = tuple(sorted(known))
        if present and present != self._saved:
            self._saved = present
            self._save_file(ADDRESSES_FILE, "\n".join(present).encode())

    def tick(self) -> None:
        now = self._cluster.turn.now
        if now >= self._save_at:
            self._save_at = now + SAVE_S
            self._save_addresses()
        if now >= self._ask_at:
            self._ask_at = now + ASK_S
            if self._cluster.is_founded and now >= self._met_other_at + GUEST_S:
                self.problem = ""
            self._leave_if_outside()
            if nodes := self._whom_to_ask():
                self._operations.start(self._ask(nodes))
            elif not self._cluster.is_founded:
                self._found_if_empty({})
        # Forget applicants that another node has added, or they would be added again after they have left.
        self._applicants = {node: each for node, each in self._applicants.items() if node not in self._cluster.ring.places}
        if self._applicants and not self._is_adding and now >= self._add_at():
            self._is_adding = True
            self._operations.start(self._add(), on_done=self._added)

    def _leave_if_outside(self) -> None:
        """Forget the cluster some time after this node has left and was removed from the ring, unless it still hands over its last keys.

        Nobody keeps links to it, so it would serve clients only now and then. CLUSTER RESET does the same at once.
        """
        now, cluster = self._cluster.turn.now, self._cluster
        if not cluster.is_founded or self._me.node in cluster.ring.places:
            self._member_at = now
        elif now - self._member_at >= GUEST_S and not self._has_keys():
            self._member_at = math.inf
            text = "the cluster has forgotten this node, which refuses clients from now on. To use it again, empty its directory"
            cluster.turn.events.append(("warning", text))
            self._move_to("")

    def _whom_to_ask(self) -> list[NodeId]:
        unheard, cluster = self._live.unheard(), self._cluster
        if cluster.was_removed:
            return sorted(self._live.links)
        return unheard if self._is_invited or cluster.is_founded else []

    def _ask(self, nodes: list[NodeId]) -> Steps:
        """Ask nodes that can be reached and are not heard. Those that have a cluster send their ring."""
        own, cluster = self._application(), self._cluster
        # Strangers only have to hear of the cluster.
        strangers = set(nodes) - cluster.members if cluster.is_founded and not cluster.was_removed else set()
        wish, news = _encode(own), _encode(msgspec.structs.replace(own, is_member=False))
        answers = yield Ask(nodes, CALL, {node: news if node in strangers else wish for node in nodes}, ANSWER_S, _decode_answer)
        if not self._cluster.is_founded:
            self._found_if_empty(answers)
        return b""

    def _application(self) -> Application:
        """Return what this node tells others about itself."""
        me, ring, has_cluster = self._me, self._cluster.ring, self._cluster.is_founded
        is_member = me.node in ring.places and ring.members[ring.places[me.node]].weight > 0
        founders = digest_of(self._listed) if self._may_found() else ""
        return Application(me.host, me.port, me.cluster_port, me.zone, is_member, founders, has_cluster)

    # --- Founding.

    def _has_heard_of_cluster(self) -> bool:
        return self._cluster.turn.now - self._heard_of_cluster_at < GUEST_S

    def _may_found(self) -> bool:
        """Return whether this node would found a cluster if nobody has one."""
        return bool(self._listed) and not self._cluster.is_founded and not self._has_heard_of_cluster() and not self._has_keys()

    def _found_if_empty(self, answers: Mapping[NodeId, Application | bytes | None]) -> None:
        """Found a cluster if all nodes of `cluster-nodes` are empty, or note why not."""
        now, listed = self._cluster.turn.now, self._listed
        if self._cluster.is_founding:
            return
        if now < self._found_from:
            self._ask_at = min(self._ask_at, self._found_from)
            return
        try:
            if not self._is_invited:
                raise NotYetError("it has left one. To use it again, empty its directory")
            if not self._may_found():
                raise NotYetError("there is one, which cannot add it yet. Run `respkv status` on its nodes to see why")
            can_others_join = not is_loopback(self._me.host) and not is_wildcard(self._me.host)
            if can_others_join and [each.place for each in listed] == [self._me.place]:
                raise NotYetError("it was told of no others. To begin a cluster with it: respkv found")
            members = founders_among(self._me, listed, {node: each for node, each in answers.items() if isinstance(each, Application)})
        except NotYetError as error:
            self.problem = f"this node belongs to no cluster: {error}"
            self._warn(self.problem)
        else:
            self._found(members)

    def _found(self, members: Sequence[Member]) -> None:
        cluster = self._cluster
        assert self._founding_value is not None
        ring = first_ring(members, ring_size=cluster.ring.size, replica_count=cluster.settings.replication_factor)
        self.problem = ""
        cluster.found(ring, self._founding_value)

    def found_alone(self) -> None:
        """Begin a cluster with this node. Empty nodes that know its address join it. Raises ClientError if it has one."""
        if self._cluster.is_founded:
            raise ClientError("this node belongs to a cluster already")
        if self._has_heard_of_cluster():
            raise ClientError("there is a cluster, which this node is about to join")
        self._found([Member(self._me.node, self._me.zone)])

    def on_other_cluster(self, place: str) -> None:
        """Say that the node at this address belongs to another cluster. Perhaps both were founded by mistake."""
        self._met_other_at = self._cluster.turn.now
        advice = f"If this node is alone and has no keys, it can join the other one: respkv join {place}"
        self.problem = f"{place} belongs to another cluster, and the two never merge. {advice}"
        self._warn(self.problem)

    def _warn(self, problem: str) -> None:
        """Log once why this node or others cannot join. Before some time has passed, others may just be starting."""
        if problem != self._told_problem and self._cluster.turn.now >= self._began_at + PATIENCE_S:
            self._told_problem = problem
            self._cluster.turn.events.append(("warning", problem))

    def meet(self, host: str, port: int, cluster_port: int) -> None:
        """Join the cluster of the node at this address. Raises ClientError if that is impossible."""
        if is_wildcard(self._me.host):
            raise ClientError(f"others cannot reach this node at {self._me.host}: set cluster-announce-ip")
        if len(self._cluster.ring.members) > 1 or self._has_keys():
            raise ClientError("this node belongs to a cluster or holds keys, so it cannot join another one")
        self._move_to(f"{host},{port},{cluster_port}")

    def leave(self) -> None:
        """Forget the cluster, and wait for CLUSTER MEET. Raises ClientError if this node still holds data."""
        ring = self._cluster.ring
        place = ring.places.get(self._me.node)
        if self._has_keys() or (len(ring.members) > 1 and any(place in replicas for replicas in ring.sets)):
            raise ClientError("this node holds data of its cluster: let it leave first, with RESPKV LEAVE")
        self._move_to("")

    def _move_to(self, addresses: str) -> None:
        """Start again without a cluster, and with these addresses."""
        self._save_at = math.inf
        self._save_file(ADDRESSES_FILE, addresses.encode())
        self._cluster.forget_ring()

    # --- Adding.

    def _add_at(self) -> float:
        since = min(since for _, since in self._applicants.values())
        return since + (GATHER_S if self._cluster.decides_changes() else OTHERS_GATHER_S)

    def serve(self, call: Call) -> None:
        """The call "join"."""
        wanted, cluster = _decode(call.argument), self._cluster
        if is_wildcard(self._me.host):
            # The members that join later could not connect to this node.
            problem = f"others cannot join {self._me.host}: set cluster-announce-ip"
            if not self._has_warned:
                self._has_warned = True
                cluster.turn.events.append(("warning", problem))
            call.answer(f"-ERR {problem}\r\n".encode())
            return
        now = cluster.turn.now
        if call.source not in self._guests:
            # Its link to this node is open, so it can answer from now on.
            self.ask_soon()
        address = MemberAddress(node=call.source, host=wanted.host, port=wanted.port, cluster_port=wanted.cluster_port, zone=wanted.zone)
        self._guests[call.source] = (address, now + GUEST_S)
        if not cluster.is_founded:
            if wanted.has_cluster:
                self._heard_of_cluster_at = now
            call.answer(_encode(self._application()))
            return
        if wanted.is_member and call.source not in cluster.ring.places:
            _, since = self._applicants.get(call.source, (None, now))
            self._applicants[call.source] = (Member(call.source, wanted.zone), since)
        # Send the ring whatever epoch the caller has: -1 is older than all.
        cluster.on_other_epoch(call.source, -1)
        call.answer(OK)

    def _add(self) -> Steps:
        # A member that is away keeps all partitions from moving, so nodes that have stopped asking are not added.
        now = self._cluster.turn.now
        asking = {node for node, (_, until) in self._guests.items() if now - (until - GUEST_S) < APPLICATION_S}
        applicants, self._applicants = [member for member, _ in self._applicants.values() if member.node in asking], {}

        def grown(ring: Ring) -> Ring:
            newcomers = [msgspec.structs.replace(member, since=ring.epoch + 1) for member in applicants if member.node not in ring.places]
            return ring.with_members([*ring.members, *newcomers], is_due=bool(newcomers))

        names = ", ".join(sorted(member.node[:8] for member in applicants if member.node not in self._cluster.members))
        reply = (yield from self._choosing.change(grown)) if names else OK
        if names and reply == OK:
            self._cluster.turn.events.append(("notice", f"{names} joins the cluster"))
        return reply

    def _added(self, reply: bytes) -> None:
        # If it was not possible, the nodes ask again.
        self._is_adding = False
        if reply.startswith(b"-NOQUORUM") and (problem := self._live.why_ring_is_stuck()):
            self._warn(f"empty nodes ask to join, but {problem}")
