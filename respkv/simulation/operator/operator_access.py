"""An operator changes one user with commands that race or that some nodes miss, while its clients stay connected.

refused  A command fails although its node reaches a majority, or it has the wrong reply without one.
undone   No order of the commands gives the user that nodes show. One that replied OK counts, a refused one does not.
leaked   On a node that has missed a revocation, a connection with that login receives a later value, or stays open.
closed   A connection is closed although its login is valid, or although its node has heard of the revocation in time.

Each action begins with a whole cluster and a new user, and deletes that user at the end. So no file ever has it.
Commands on two nodes that cannot reach each other may lose a change, so those are not sent at once.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from respkv.simulation.clients import Reader
from respkv.simulation.config_files import login_in
from respkv.simulation.network import Pairs
from respkv.simulation.operator.operator_desk import BrokenPromiseError, Desk, Host, code_of, is_success
from respkv.simulation.world import World

DELETE: Final = "DELUSER"
RESET: Final = "reset on >p3"
REVOKED, KEPT = "p1", "p2"
FIRST_RULES: Final = f"on >{REVOKED} >{KEPT} ~news &news +@all"
REVOKING: Final = (f"<{REVOKED}", f"<{REVOKED}", "off", DELETE)
OTHERS: Final = ("-flushall", "~more", ">p4")
MISSED_S: Final = 2.5
"""A revocation that arrives this late counts as missed, also for logins that are older."""
ONE_WAY_S: Final = (0.0, 1.5, 2.5)
"""For how long only one direction of the links can open after a network partition."""
STEP_S: Final = 0.25
"""Clients read and write at this interval. It also exceeds the clock skew."""

type User = frozenset[str] | None
"""The passwords and key patterns of a user, with `on` and `+flushall` if it has them. None if it does not exist."""


class Command(NamedTuple):
    """The rules of an ACL SETUSER, or `DELETE`, with the reply."""

    rules: str
    reply: object


def changed(user: User, rules: str) -> User:
    """Return what a command makes of a user in Redis."""
    if rules == DELETE:
        return None
    words = set(user or ())
    for rule in rules.split():
        if rule == "reset":
            words.clear()
        elif rule == "off" or rule[0] in "<-":
            words.discard({"off": "on", "-flushall": "+flushall"}.get(rule, rule[1:]))
        elif rule[0] != "&":
            words.add("+flushall" if rule == "+@all" else rule.removeprefix(">"))
    return frozenset(words)


def possible_users(orders: Iterable[Sequence[Command]]) -> set[User]:
    """Return what the commands may have made of a new user. Those that timed out or were overtaken may count or not."""
    possible: set[User] = set()
    for order in orders:
        users = {changed(None, FIRST_RULES)}
        for rules, reply in order:
            if is_success(reply):
                users = {changed(user, rules) for user in users}
            elif code_of(reply) in {"TIMEOUT", "TRYAGAIN"}:
                users |= {changed(user, rules) for user in users}
        possible |= users
    return possible


def _user_in(reply: Any) -> User:
    """Read a reply to ACL GETUSER."""
    if reply is None:
        return None
    fields = dict(zip(reply[::2], reply[1::2], strict=True))
    words = login_in([*(f"#{each.decode()}" for each in fields[b"passwords"]), *fields[b"keys"].decode().split()])
    may_flush = b"+@all" in fields[b"commands"] and b"-flushall" not in fields[b"commands"]
    return frozenset(words.split() + ["on"] * (b"on" in fields[b"flags"]) + ["+flushall"] * may_flush)


def _between(ones: Iterable[Host], others: Sequence[Host]) -> Pairs:
    return [(one.index, other.index) for one in ones for other in others]


class _Watcher(Reader):
    """A connection of the user that stays open. It subscribes to the channel `news`, or reads that key."""

    def __init__(self, world: World, host: Host, *, name: str, password: str, subscribes: bool) -> None:
        super().__init__(world, host.process)
        self.host, self.password, self._subscribes = host, password, subscribes
        self.messages: list[object] = []
        self._stale_closes_before = self._stale_closes()
        self.send([[b"AUTH", name.encode(), password.encode()], [b"SUBSCRIBE" if subscribes else b"GET", b"news"]])

    def __str__(self) -> str:
        return f"the {'subscriber' if self._subscribes else 'reader'} with {self.password} on n{self.host.index}"

    def _stale_closes(self) -> int:
        assert self.host.process.node is not None
        return self.host.process.node.context.statistics.stale_closes_total

    def may_be_stale(self) -> bool:
        """Return whether its node has since closed clients because it heard no peer, whatever their logins were."""
        return self._stale_closes() > self._stale_closes_before

    def take_message(self, reply: object) -> bool:
        match reply:
            case [b"message", _, text]:
                self.messages.append(text)
                return True
            case _:
                return False

    def read(self) -> None:
        if self.is_open and not self._subscribes and not self.waiting:
            self.send([[b"GET", b"news"]])


class Access:
    """One action on a new user."""

    def __init__(self, world: World, desk: Desk, rng: random.Random, *, name: str) -> None:
        self._world, self._desk, self._rng, self._name = world, desk, rng, name
        self._members = desk.members
        self._watchers: list[_Watcher] = []
        desk.wait(desk.find_missing_link)
        self._command(rng.choice(self._members), FIRST_RULES)

    def race(self) -> None:
        """Send two commands at once, often with a link cut."""
        rng, network = self._rng, self._world.network
        hosts, both = rng.choices(self._members, k=2), rng.sample(sorted({*REVOKING, *OTHERS}), 2)
        others = [host for host in self._members if host not in hosts]
        is_cut = len(self._members) > 2 and rng.random() < 0.4
        cut = _between(hosts[:1], rng.sample(others, 1)) if is_cut else []
        self._desk.tell(f"two commands are sent at once, with the links {cut} cut")
        network.cut(cut, breaks=True)
        replies = self._desk.send_at_once([(host, self._line(rules)) for host, rules in zip(hosts, both, strict=True)])
        network.mend(cut, breaks=True)
        if not any(map(is_success, replies)) or "NOQUORUM" in map(code_of, replies):
            raise BrokenPromiseError(f"refused: a majority answers {replies}")
        self._end(possible_users(itertools.permutations(map(Command, both, replies, strict=False))))

    def revoke(self) -> None:
        """Revoke a login while a minority, which may be empty, is down or cut off. Then send a command to it."""
        rng, desk, network = self._rng, self._desk, self._world.network
        unreachable = rng.sample(self._members, rng.choice((1, 1, 1, len(self._members) // 2)))
        unreachable = (
            unreachable if desk.is_majority([host for host in self._members if host not in unreachable]) else []
        )
        rest = [host for host in self._members if host not in unreachable]
        is_down, breaks = rng.random() < 0.5, rng.random() < 0.7
        self._watch([rng.choice(rest), *([] if is_down else unreachable)])
        desk.tell(f"{[host.index for host in unreachable]} are {'killed' if is_down else 'cut off'}")
        for host in unreachable if is_down else ():
            host.process.kill()
        directions = [_between(unreachable, rest), _between(rest, unreachable)]
        network.cut(directions[0] + directions[1], breaks=breaks)
        # The others may have noticed it, or not.
        desk.pause(rng.choice((0.0, MISSED_S)) if unreachable else 0.0)
        commands = [self._command(rng.choice(rest), rng.choice(REVOKING))]
        self._write_news(rest[0])
        desk.pause(MISSED_S if unreachable and not is_down else STEP_S)
        if is_down:
            for host in unreachable:
                desk.restart(host)
            self._watch(unreachable)
        if unreachable and rng.random() < 0.6:
            commands.append(
                self._command(rng.choice(unreachable), rng.choice((*OTHERS, RESET, DELETE)), has_majority=False)
            )
        network.block(late := rng.choice(directions), refuses=False)
        network.mend(directions[0] + directions[1], breaks=breaks)
        desk.tell(f"the network is healed, and the links {late} open last")
        for _ in range(int(rng.choice(ONE_WAY_S) / STEP_S) if unreachable else 0):
            self._write_news(rest[0])
            desk.pause(STEP_S)
        network.unblock(late, refuses=False)

        def find_obstacle() -> str:
            self._write_news(rest[0])
            return desk.find_missing_link()

        desk.wait(find_obstacle)
        self._check_watchers(unreachable, commands)
        self._end(possible_users([commands]))

    def _line(self, rules: str) -> str:
        return f"ACL DELUSER {self._name}" if rules == DELETE else f"ACL SETUSER {self._name} {rules}"

    def _command(self, host: Host, rules: str, *, has_majority: bool = True) -> Command:
        is_local = self._rng.random() < 0.5
        reply = self._desk.command(host, self._line(rules), is_local=is_local)
        is_emergency = rules == DELETE or (rules == RESET and is_local)
        if (code := code_of(reply)) != (expected := "" if has_majority else "TIMEOUT" if is_emergency else "NOQUORUM"):
            raise BrokenPromiseError(f"refused: n{host.index} answers {code or 'OK'}, and not {expected or 'OK'}")
        return Command(rules, reply)

    def _watch(self, hosts: list[Host]) -> None:
        kinds = ((REVOKED, True), (REVOKED, False), (KEPT, True))
        self._watchers += [
            _Watcher(self._world, host, name=self._name, password=password, subscribes=subscribes)
            for host in hosts
            for password, subscribes in kinds
        ]
        self._desk.pause(STEP_S)

    def _write_news(self, host: Host) -> None:
        """Store and publish the user's name, which no earlier action has done, and let the watchers read."""
        self._desk.post(host, f"SET news {self._name}", f"PUBLISH news {self._name}")
        for watcher in self._watchers:
            watcher.read()

    def _check_watchers(self, unreachable: list[Host], commands: list[Command]) -> None:
        self._desk.wait(self._find_difference)
        self._desk.pause(STEP_S)
        rules = commands[0].rules
        carried_out = {each.rules for each in commands if code_of(each.reply) != "NOQUORUM"}
        for watcher in self._watchers:
            is_missed = watcher.host in unreachable and (watcher.password == REVOKED or rules in {"off", DELETE})
            if is_missed and self._name.encode() in watcher.messages + watcher.replies:
                raise BrokenPromiseError(f"leaked: {watcher} has received a value that was written after `{rules}`")
            # A node that has removed the password itself has heard of that in time.
            if is_missed and watcher.is_open and watcher.replies[0] == b"OK" and RESET not in carried_out:
                raise BrokenPromiseError(f"leaked: {watcher} stays open after `{rules}`")
            is_stale = watcher.host in unreachable and watcher.may_be_stale()
            if not (is_missed or is_stale or carried_out & {DELETE, RESET} or watcher.is_open):
                raise BrokenPromiseError(f"closed: {watcher} does not outlast `{rules}`")
            watcher.close()

    def _shown(self) -> list[User]:
        return [_user_in(reply) for reply in self._desk.ask_all(self._members, f"ACL GETUSER {self._name}")]

    def _find_difference(self) -> str:
        return "" if len(set(shown := self._shown())) == 1 else f"the members do not agree on {self._name}: {shown}"

    def _end(self, possible: set[User]) -> None:
        self._desk.wait(lambda: self._desk.find_missing_link() or self._find_difference())
        if (user := self._shown()[0]) not in possible:
            told = [None if each is None else sorted(each) for each in (user, *possible)]
            raise BrokenPromiseError(f"undone: {self._name} is {told[0]}, and not one of {sorted(told[1:], key=str)}")
        self._desk.command(self._members[0], self._line(DELETE))
