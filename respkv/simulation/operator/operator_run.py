"""The course of a seed with `--operator`: right and wrong actions on files and nodes, with checks after each one.

At most one member has wrong files at a time, and never the only member. Each action draws its details from a number of
its own, so a list of actions can be shortened without changing the rest much.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from respkv.config.conf_lines import EDIT_QUORUM, PASSWORD, USER
from respkv.simulation.config_files import EMPTY, NO_PASSWORD, Texts, rules_for
from respkv.simulation.operator.operator_access import Access
from respkv.simulation.operator.operator_desk import ADMIN, LOGIN, BrokenPromiseError, Desk, Host, code_of, is_success
from respkv.simulation.operator.operator_promises import (
    DIRECTIVES,
    LINES,
    USERS,
    Due,
    Intentions,
    View,
    meant,
    passwords_in,
)
from respkv.simulation.programs import Programs
from respkv.simulation.small_steps import purges_early
from respkv.simulation.world import World

PAUSES_S: Final = (0.02, 0.5, 1.5)
AGREEMENT_S: Final = 2.5
"""Connected members have carried out all proposals after this time."""
BESIDE_S: Final = 4.0
REFUSAL_S: Final = 5.0
"""A new node that is no member after this time has been refused."""
WRONG_KINDS: Final = ("stale", "stale", "empty", "sample", "other", "foreign", "foreign")
"""`other` and `foreign` are the files of another cluster. With `foreign` ones, the node reaches no member. That
cluster may have no password."""
OTHER_PASSWORD: Final = "p999"
_SHORT_LIVED: Final = "shop"
"""Begins the names of the users that an action creates and deletes."""
_DEFAULT: Final = f"{USER}default"
_CONSTANT: Final = {"tombstone-grace": "61", **ADMIN}
"""With these lines, no rollout removes all directives or all users. That would count as a missing file."""


def _overrides_requirepass(host: Host) -> bool:
    """Return whether the files give `default` a password that is not merely a copy of their `requirepass`."""
    return bool(passwords_in(host.right.value(_DEFAULT)) - {host.read.value(PASSWORD)})


class OperatorRun:
    """Plays the actions of a scenario. Each public method except `play` is one."""

    def __init__(self, world: World, beside: Programs) -> None:
        """The programs `beside` run for some time after each network partition has begun."""
        self._world, self._desk, self._beside = world, Desk(world), beside
        beside.log_in_with(LOGIN.encode().split())
        self._rng = rng = random.Random(f"operator {world.scenario.seed}")
        self._numbers = itertools.count(200)
        self._members = self._desk.members
        self._needs_majority = world.scenario.directives[EDIT_QUORUM] == "majority"
        self._lines = rng.choice(((*DIRECTIVES, *USERS, PASSWORD), DIRECTIVES[:1], USERS[:1], (USERS[0], PASSWORD)))
        """The lines that this seed changes."""
        self._used: dict[str, list[str]] = {line: [] for line in (*LINES, PASSWORD)}
        self._empty = Texts(acl="" if rng.random() < 0.7 else None)
        first = {line: self._new_value(line) for line in (DIRECTIVES[0], *USERS, PASSWORD)}
        self._template = self._empty.edited(_CONSTANT | first | {EDIT_QUORUM: "majority" * self._needs_majority})
        """The files as configuration management has them: with all rollouts, and without what nodes have saved."""
        self._older = [self._template]
        self._intentions = Intentions(self._template)
        self._may_keep_other_password = False
        self._desk.default_passwords.append(OTHER_PASSWORD)
        self._tell, self._wait = self._desk.tell, self._desk.wait
        self._machines = random.Random(f"operator's machines {world.scenario.seed}")
        """Draws whether a command is sent from the machine of its node."""

    def play(self) -> Iterator[str]:
        """Yield the first violation, with all that the operator had done until then."""
        world, scenario = self._world, self._world.scenario
        founders = world.processes[: scenario.nodes - scenario.newcomers]
        self._members += [self._desk.install(process, self._template) for process in founders]
        self._tell(f"{len(founders)} nodes start with {self._template}")
        world.start()
        try:
            self._wait(lambda: "" if world.is_bootstrapped() else "the cluster is not founded")
            self._agree()
            for name, number in scenario.actions:
                self._rng = random.Random(number)
                getattr(self, name)()
                self._go_on()
            self.rest()
        except BrokenPromiseError as error:
            yield "\n".join([*self._desk.story, str(error)])

    # --- Checks.

    def _check(self) -> dict[int, View]:
        views = self._desk.look(self._members)
        for host in [host for host in self._members if host.index in views]:
            if violation := next(self._intentions.check(host.index, views[host.index], read=host.read), ""):
                raise BrokenPromiseError(violation)
        return views

    def _go_on(self) -> None:
        pause_s = self._rng.choice(PAUSES_S)
        if self._desk.is_whole and pause_s == max(PAUSES_S):
            self._agree()
        else:
            self._desk.pause(pause_s)
            self._check()
        if pause_s > min(PAUSES_S):
            for line, due in self._intentions.due.items():
                for group in self._desk.groups():
                    if line != PASSWORD and self._is_carried(line, due, group):
                        self._wait_for_edit(line, due, group)

    def _is_carried(self, line: str, due: Due, group: list[Host]) -> bool:
        """Return whether enough of these connected members have read an edit."""
        count = sum(
            host.index in due.readers and not host.wrong_kind and host.read.value(line) == host.right.value(line)
            for host in group
        )
        is_one_enough = not self._needs_majority and due.is_new and len(group) > 1
        return due.is_uniform and (2 * count > len(self._members) or (is_one_enough and count > 0))

    def _wait_for_edit(self, line: str, due: Due, hosts: list[Host]) -> None:
        def find_obstacle() -> str:
            shown = {index: view.values[line] for index, view in self._desk.look(hosts).items()}
            return "" if all(map(due.is_met, shown.values())) else f"lost: `{line} {due.value}` is {shown}"

        self._wait(find_obstacle)

    def _agree(self) -> dict[int, View]:
        """Wait until the whole cluster has one value of each line."""

        def find_difference() -> str:
            views = self._check()
            differing = [line for line in LINES if len({view.values[line] for view in views.values()}) > 1]
            return f"the members do not agree on {differing}: {views}" if differing else ""

        self._wait(lambda: "" if self._world.is_connected() else f"not connected: {self._world.unrest()}")
        self._desk.pause(AGREEMENT_S)
        self._wait(find_difference)
        views = self._check()
        is_read = all(host.read == host.right and not host.wrong_kind for host in self._members)
        self._intentions.note_agreement(views, files=[host.read for host in self._members] if is_read else None)
        return views

    # --- Choices.

    def _new_value(self, line: str) -> str:
        number = next(self._numbers)
        value = f"p{number} ~k{number}" if line in USERS else f"p{number}" if line == PASSWORD else str(number)
        self._used[line].append(value)
        self._desk.default_passwords += [value] if line == PASSWORD else []
        return value

    def _any_value(self, line: str) -> str:
        """Return a new value, none, or a recent one, as in a rollback or when a command is copied into the files."""
        kind, recent = self._rng.random(), self._used[line][-3:]
        if kind < 0.5 or not recent:
            return self._new_value(line)
        if kind < 0.65:
            return ""
        value = self._rng.choice(recent)
        return f"{value.split()[0]} ~k{next(self._numbers)}" if line in USERS and kind < 0.75 else value

    def _right_hosts(self) -> list[Host]:
        """Return the members that take commands: those that run with right files."""
        return [host for host in self._members if host.is_up and not host.wrong_kind]

    def _some(self, hosts: list[Host]) -> list[Host]:
        return hosts if self._rng.random() < 0.5 else [host for host in hosts if self._rng.random() < 0.5]

    # --- Processes and the network.

    def restart(self) -> None:
        self._restart(self._rng.choice(self._members))

    def _restart(self, host: Host) -> None:
        self._tell(f"n{host.index} starts again")
        self._desk.restart(host)

    def stop(self) -> None:
        if (host := self._rng.choice(self._members)).is_up:
            self._tell(f"n{host.index} is killed")
            host.process.kill()

    def partition(self) -> None:
        by_region = self._world.scenario.regions and self._rng.random() < 0.5
        for host in self._members:
            host.side = host.index % 2 if by_region else self._rng.randrange(2)
        self._tell(f"a network partition separates {[host.index for host in self._members if host.side]}")
        self._desk.connect()
        self._beside.start(BESIDE_S)

    def heal(self) -> None:
        if any(host.side for host in self._members):
            self._tell("the network is healed")
        for host in self._members:
            host.side = 0
        self._desk.connect()

    def rolling_restart(self) -> None:
        for host in [host for host in self._members if host.is_up]:
            self._restart(host)
            self._desk.pause(self._rng.choice(PAUSES_S))
            self._check()

    def rest(self) -> None:
        """Heal the network, mend the files, and restart all members. Then every edit that is due must be in force."""
        self.mend()
        self._make_whole()
        self.rolling_restart()
        views = self._agree()
        for line, due in self._intentions.due.items():
            self._wait_for_edit(line, due, self._members)
        self._intentions.due.clear()
        if _SHORT_LIVED in (names := str(self._desk.ask_all(self._members, "ACL USERS"))):
            raise BrokenPromiseError(f"revoked: a deleted user has returned: {names}")
        for index, view in views.items():
            if OTHER_PASSWORD in view.values[PASSWORD] and not self._may_keep_other_password:
                raise BrokenPromiseError(f"open: n{index} keeps the password of another cluster")

    def _make_whole(self) -> None:
        self.heal()
        if any(host.wrong_kind == "foreign" for host in self._members):
            self.mend()
        for host in [host for host in self._members if not host.is_up]:
            self._restart(host)
        self._wait(self._world.unrest)

    # --- Commands.

    def _send(self, host: Host, command: str, *, note: Callable[[], None] = lambda: None) -> bool:
        """Return whether a command has succeeded. `note` allows its effect, so it is not called after a refusal."""
        reply = self._desk.command(host, command, is_local=self._machines.random() < 0.5)
        if code_of(reply) != "NOQUORUM":
            note()
        return is_success(reply)

    def _shown(self, host: Host) -> dict[str, str]:
        return self._desk.look([host])[host.index].values

    def command(self) -> None:
        if not (hosts := self._right_hosts()):
            return
        host, line = self._rng.choice(hosts), self._rng.choice(self._lines)
        value = self._new_value(line) if line == PASSWORD else meant(line, self._any_value(line))
        name = line.removeprefix(USER)
        if line == PASSWORD:
            command = f"ACL SETUSER default resetpass >{value}"
        elif line in USERS:
            command = f"ACL SETUSER {name} reset {' '.join(rules_for(value))}" if value else f"ACL DELUSER {name}"
        else:
            command = f"CONFIG SET {line} {value}"
        before = self._shown(host)[line]
        if self._send(host, command, note=partial(self._intentions.note_command, line, value)):
            self._intentions.note_removal(line, before=before, after=value, node=host.index)

    def set_password(self) -> None:
        value = self._new_value(PASSWORD)
        for host in self._some(self._right_hosts()) if PASSWORD in self._lines else ():
            before = self._shown(host)[PASSWORD]
            note = partial(self._intentions.note_command, PASSWORD, value)
            if self._send(host, f"CONFIG SET {PASSWORD} {value}", note=note):
                self._intentions.note_removal(PASSWORD, before=before, after=value, node=host.index, is_shared=False)

    def save(self) -> None:
        """Send ACL SAVE or CONFIG REWRITE to some members."""
        saves_users = self._template.acl is not None and self._rng.choice(self._lines) not in DIRECTIVES
        for host in self._some(self._right_hosts()):
            if self._send(host, "ACL SAVE" if saves_users else "CONFIG REWRITE"):
                host.right = host.files.texts
                self._older.append(host.right)
                self._note_file(host, is_acl=saves_users)

    def _note_file(self, host: Host, *, is_acl: bool) -> None:
        """Note that a node has read or written one of its files."""
        former = host.read
        if is_acl:
            host.read = Texts(former.conf, host.right.acl)
        else:
            # CONFIG REWRITE neither reads nor writes the lines of users.
            texts = Texts(host.right.conf, former.acl)
            unread = [line for line in USERS if texts.value(line) != former.value(line)]
            host.read = texts.edited({line: former.value(line) for line in unread})
        for line in (*USERS, PASSWORD) if is_acl else (*DIRECTIVES, PASSWORD):
            self._intentions.note_change(line)

    def load(self) -> None:
        if self._template.acl is None or not (hosts := self._right_hosts()):
            return
        host = self._rng.choice(hosts)
        before = self._shown(host)

        def note() -> None:
            for line in (*USERS, PASSWORD):
                value = host.right.value(_DEFAULT if line == PASSWORD else line)
                self._intentions.note_load(line, value, node=host.index)

        if self._send(host, "ACL LOAD", note=note):
            self._note_file(host, is_acl=True)
            after = self._shown(host)
            for line in USERS:
                self._intentions.note_removal(
                    line, before=before[line], after=after[line], node=host.index, is_by_load=True
                )

    def race(self) -> None:
        self._new_user().race()

    def revoke(self) -> None:
        self._new_user().revoke()

    def _new_user(self) -> Access:
        """In some seeds, the commands for this user also purge the deletions of earlier ones."""
        self._make_whole()
        for host in self._members[:2] if purges_early(self._world.scenario) else ():
            name = f"{_SHORT_LIVED}{len(self._desk.story)}"
            self._desk.command(host, f"ACL SETUSER {name} on")
            self._desk.command(host, f"ACL DELUSER {name}")
        return Access(self._world, self._desk, self._rng, name=f"{_SHORT_LIVED}{len(self._desk.story)}")

    # --- Files.

    def roll_out(self) -> None:
        """Edit a line in all files. The nodes read it whenever they restart."""
        line = self._rng.choice(self._lines)
        self._edit(self._members, line, self._any_value(line))

    def overrule(self) -> None:
        """Roll out an edit, and send commands after some of its restarts. The edit must undo none of them."""
        lines = [line for line in self._lines if line != PASSWORD and line not in self._intentions.unsettled]
        if not lines or any(host.wrong_kind for host in self._members):
            return
        self._make_whole()
        self._wait(self._desk.find_missing_link)
        line, hosts = self._rng.choice(lines), self._rng.sample(self._members, len(self._members))
        self._edit(self._members, line, self._new_value(line))
        steps, wanted = self._rng.sample(hosts, self._rng.randint(1, len(hosts))), set[str]()
        for host in hosts:
            self._restart(host)
            # The edit may win if no member that knows of the command answers, so the rollout waits for each node.
            self._wait(self._desk.find_missing_link)
            self._desk.pause(self._rng.choice(PAUSES_S))
            if host in steps:
                word = f"{'~k' * (line in USERS)}{next(self._numbers)}"
                command = f"ACL SETUSER {line.removeprefix(USER)}" if line in USERS else f"CONFIG SET {line}"
                note = partial(self._intentions.note_command, line, word)
                if not self._send(self._rng.choice(hosts), f"{command} {word}", note=note):
                    raise BrokenPromiseError("refused: a command fails in a whole cluster")
                wanted = wanted | {word} if line in USERS else {word}
        shown = self._agree()[hosts[0].index].values[line]
        if not wanted <= set(shown.split()):
            raise BrokenPromiseError(f"undone: the rollout has left `{line} {shown}`, without {sorted(wanted)}")

    def edit_one(self) -> None:
        """Edit the file of one member, and restart it."""
        line = self._rng.choice(self._lines)
        if hosts := self._right_hosts():
            host = self._rng.choice(hosts)
            self._edit([host], line, self._new_value(line))
            self._restart(host)

    def redeploy(self) -> None:
        """Replace all files by the template, which undoes what nodes have saved."""
        self._tell("all files are replaced by the template")
        for line in (*DIRECTIVES, *USERS, PASSWORD):
            if any(host.right.value(line) != self._template.value(line) for host in self._members):
                self._edit(self._members, line, self._template.value(line))
        if any(host.right.value(_DEFAULT) for host in self._members):
            self._intentions.note_change(PASSWORD)
        for host in self._members:
            self._write(host, self._template)

    def _write(self, host: Host, texts: Texts) -> None:
        host.right = texts
        if not host.wrong_kind:
            host.files.write(texts)

    def _edit(self, hosts: list[Host], line: str, value: str) -> None:
        self._tell(f"the files of {[host.index for host in hosts]} get `{line} {value}`")
        due = self._due(hosts, line, value)
        self._intentions.note_rollout(line, value)
        if self._needs_majority and 2 * len(hosts) <= len(self._members):
            self._intentions.outvoted.add(value)
        if due:
            self._intentions.due[line] = due
        if hosts == self._members:
            self._template = self._template.edited({line: value})
        for host in hosts:
            self._write(host, host.right.edited({line: value}))
        self._older.append(hosts[0].right)

    def _due(self, hosts: list[Host], line: str, value: str) -> Due | None:
        """Return what an edit must bring about, unless it may race with an earlier change or is without effect."""
        readers = {host.index for host in hosts if value not in {host.read.value(line), host.right.value(line)}}
        if line in self._intentions.unsettled or not readers or not (running := self._right_hosts()):
            return None
        is_for_all = hosts == self._members
        if not is_for_all and (self._needs_majority or line == PASSWORD):
            return None
        if line == PASSWORD and any(map(_overrides_requirepass, self._members)):
            return None
        former, shown = {host.read.value(line) for host in self._members}, self._shown(running[0])[line]
        if not value and line not in USERS and (line == PASSWORD or former != {shown}):
            return None
        is_new = bool(value) and all(texts.value(line) != value for texts in self._older)
        if any((line, password) in self._intentions.removed for password in passwords_in(value)):
            if line == PASSWORD or not shown:
                return None
            value = value.partition(" ")[2]
        return Due(meant(line, value), readers, is_uniform=len(former) == 1, is_new=is_new)

    def wrong_files(self) -> None:
        if len(self._members) > 1 and not any(host.wrong_kind for host in self._members):
            host = self._rng.choice(self._members)
            self._give_wrong_files(host, self._rng.choice(WRONG_KINDS))
            self._restart(host)

    def _give_wrong_files(self, host: Host, kind: str) -> None:
        texts = self._empty
        if kind == "stale":
            texts = self._rng.choice(self._older)
        elif kind == "sample":
            texts = texts.edited({PASSWORD: EMPTY} | {line: meant(line, "") for line in DIRECTIVES})
        elif kind != "empty":
            # Clusters that are run from one template have some lines in common.
            like = self._rng.choice(self._older[-2:])
            others = {DIRECTIVES[0]: "999", DIRECTIVES[1]: "999", USERS[0]: "p998 ~k998", USERS[1]: ""}
            lines = {line: self._rng.choice((value, like.value(line))) for line, value in others.items()}
            is_open = self._rng.random() < 0.3
            lines |= {_DEFAULT: f"{NO_PASSWORD} ~* &*"} if is_open else {PASSWORD: OTHER_PASSWORD}
            texts = texts.edited(_CONSTANT | lines)
        self._tell(f"n{host.index} gets {kind} files: {texts}")
        self._intentions.outvoted -= {texts.value(line) for line in LINES if kind != "foreign"}
        host.wrong_kind = kind
        host.files.write(texts)
        self._allow_as_edit(host, texts)

    def _allow_as_edit(self, host: Host, texts: Texts) -> None:
        """With `edit-quorum one`, wrong files that reach the cluster are edits, and so is their correction."""
        if not self._needs_majority and host.wrong_kind not in {"foreign", "empty"}:
            self._may_keep_other_password |= host.wrong_kind == "other"
            for line in (*DIRECTIVES, *(() if host.wrong_kind == "sample" else (*USERS, PASSWORD))):
                self._intentions.note_rollout(line, texts.value(line))

    def mend(self) -> None:
        for host in [host for host in self._members if host.wrong_kind]:
            self._tell(f"n{host.index} gets its right files")
            self._allow_as_edit(host, host.right)
            host.wrong_kind = ""
            host.files.write(host.right)
            self._restart(host)

    # --- Members.

    def join(self) -> None:
        """Start a new node, with wrong files or with a copy of those of a member."""
        if not (spare := [process for process in self._world.processes if not process.starts]):
            return
        self._make_whole()
        host = self._desk.install(spare[0], self._rng.choice(self._members).right)
        if self._rng.random() < 0.4 and not any(each.wrong_kind for each in self._members):
            self._give_wrong_files(host, self._rng.choice([kind for kind in WRONG_KINDS if kind != "foreign"]))
        self._tell(f"n{host.index} is started to join, with {host.files.texts}")
        self._desk.restart(host)
        if not self._world.wait(lambda: "" if self._has_joined(host) else "no member", REFUSAL_S):
            self._members.append(host)
            self._intentions.outvoted -= {host.right.value(line) for line in LINES}
            # It has no other password to fall back on.
            self._may_keep_other_password |= host.wrong_kind == "other"
            self._wait(self._world.unrest)
        elif host.read.value(PASSWORD) in {"", EMPTY}:
            self._tell(f"n{host.index} is refused")
            host.process.lose()
        else:
            raise BrokenPromiseError(f"n{host.index} has a password, but cannot join")

    def _has_joined(self, host: Host) -> bool:
        node = host.process.node
        return node is not None and node.cluster.is_bootstrapped and node.me in node.cluster.members

    def leave(self) -> None:
        host = self._rng.choice(self._members)
        others = [each for each in self._members if each is not host]
        if all(each.wrong_kind for each in others) or host.index == 0:
            return  # New nodes know only the addresses of founders, so the first one stays.
        self._make_whole()
        self._intentions.outvoted.clear()
        if not self._send(others[0], f"RESPKV LEAVE {host.process.me}"):
            return
        forget = f"RESPKV FORGET {host.process.me}"
        self._wait(lambda: "" if self._desk.ask_all(others[:1], forget) == [b"OK"] else f"n{host.index} cannot leave")
        host.process.lose()
        self._members.remove(host)
        for line, due in list(self._intentions.due.items()):
            if len(others) == 1 or due.readers.isdisjoint(each.index for each in others):
                del self._intentions.due[line]
        self._wait(self._world.unrest)

    def rebuild(self) -> None:
        """Let a node start again within its process, which must not read edited files."""
        self._make_whole()
        host = self._rng.choice(self._members)
        incarnation = host.process.incarnation
        if self._send(self._rng.choice(self._members), f"RESPKV REBUILD {host.process.me}"):
            self._wait(lambda: self._world.unrest() if host.process.incarnation > incarnation else "no rebuild begins")
