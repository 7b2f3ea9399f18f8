"""The machines of an operator: their files, which of them run and reach each other, and what they show to clients."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

import hiredis

from respkv.config.conf_lines import EDIT_QUORUM, PASSWORD, USER
from respkv.simulation.clients import Reader
from respkv.simulation.config_files import ConfigFiles, Texts, login_in
from respkv.simulation.network import Pairs
from respkv.simulation.operator.operator_promises import DIRECTIVES, USERS, View
from respkv.simulation.process import Process
from respkv.simulation.world import World

ADMIN: Final = {f"{USER}admin": "secret ~* &*"}
"""The user with which the operator logs in. No action changes it."""
PATIENCE_S: Final = 60.0
LOGIN: Final = "AUTH admin secret"
_QUESTIONS: Final = (
    *(f"CONFIG GET {name}" for name in (*DIRECTIVES, EDIT_QUORUM)),
    *(f"ACL GETUSER {line.removeprefix(USER)}" for line in USERS),
)


class BrokenPromiseError(Exception):
    """A check has failed. The run ends, because later failures would only follow from it."""


def code_of(reply: object) -> str:
    """Return the first word of an error, or an empty string for another reply."""
    return str(reply).partition(" ")[0] if isinstance(reply, hiredis.ReplyError) else ""


def is_success(reply: object) -> bool:
    return reply == b"OK" or isinstance(reply, int)


@dataclass(eq=False, slots=True)
class Host:
    """A member, or a node that is to become one."""

    process: Process
    files: ConfigFiles
    right: Texts
    """What its files should contain."""
    read: Texts
    """What its node has last read or written."""
    wrong_kind: str = ""
    """The kind of wrong files that it has, if any."""
    side: int = 0
    """Hosts reach each other if they are on the same side of all network partitions."""

    @property
    def index(self) -> int:
        return self.process.index

    @property
    def is_up(self) -> bool:
        return self.process.node is not None

    @property
    def place(self) -> int:
        """The files of a foreign cluster name other nodes and another secret, so their node reaches nobody."""
        return -1 if self.wrong_kind == "foreign" else self.side


class Desk:
    """Starts nodes, partitions the network, and sends commands as `admin`."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.members: list[Host] = []
        self.default_passwords: list[str] = []
        """All that `default` was ever given, by a file or a command."""
        self.story: list[str] = []
        """All that the operator has done."""
        self._cut: Pairs = []

    def tell(self, text: str) -> None:
        self.story.append(f"{self._world.schedule.now:7.2f} s  {text}")
        self._world.trace.note(f"operator: {text}")

    def wait(self, find_obstacle: Callable[[], str]) -> None:
        if obstacle := self._world.wait(find_obstacle, PATIENCE_S, step_s=0.25):
            raise BrokenPromiseError(obstacle)

    def install(self, process: Process, texts: Texts) -> Host:
        # Gossip takes most of the processor time of a cluster without load.
        options = ["--ring-size", str(self._world.scenario.ring_size), "--gossip-interval", "1000"]
        options += ["--region", process.region] if process.region else []
        process.config_files = ConfigFiles(texts, options=options)
        return Host(process, process.config_files, right=texts, read=texts)

    def restart(self, host: Host) -> None:
        if host.is_up:
            host.process.kill()
        self.connect()
        host.read = host.files.texts
        host.process.start()

    def connect(self) -> None:
        """Make the network follow the places of the hosts."""
        pairs = [(one.index, other.index) for one in self.members for other in self.members if one.place != other.place]
        self._world.network.cut([pair for pair in pairs if pair not in self._cut], breaks=True)
        self._world.network.mend([pair for pair in self._cut if pair not in pairs], breaks=True)
        self._cut = pairs

    def find_missing_link(self) -> str:
        """Return an obstacle unless all members reach each other. Nodes notice a broken link only at its reset."""
        is_broken = any(link.broken for one in self.members for link in one.process.links.values() if link.target.node)
        return "" if self._world.is_connected() and not is_broken else "not connected"

    def groups(self) -> list[list[Host]]:
        """Return the running members that reach each other."""
        running = [host for host in self.members if host.is_up]
        return [[host for host in running if host.place == place] for place in sorted({host.place for host in running})]

    @property
    def is_whole(self) -> bool:
        return self.groups() == [self.members]

    def is_majority(self, hosts: list[Host]) -> bool:
        """Return whether these members of a whole cluster can change users on their own."""
        voters = self._world.nodes()[0][1].cluster.ring.voters
        return 2 * sum(host.process.me in voters for host in hosts) > len(voters)

    def pause(self, seconds: float) -> None:
        self._world.schedule.run_until(self._world.schedule.now + seconds)

    def command(self, host: Host, line: str, *, is_local: bool = True) -> object:
        """Return the reply to a command, which becomes a part of the story."""
        return self.send_at_once([(host, line)], is_local=is_local)[0]

    def send_at_once(self, commands: list[tuple[Host, str]], *, is_local: bool = True) -> list[object]:
        packets = [(host, [LOGIN, line]) for host, line in commands]
        replies = [reply for _, reply in self._ask(packets, is_local=is_local)]
        for (host, line), reply in zip(commands, replies, strict=True):
            self.tell(f"n{host.index}: {line}{'' if is_local else ' from another machine'} returns {reply!r}")
        return replies

    def ask_all(self, hosts: list[Host], line: str) -> list[object]:
        """Return the reply of each host to a command."""
        return [reply for _, reply in self._ask([(host, [LOGIN, line]) for host in hosts])]

    def post(self, host: Host, *lines: str) -> None:
        """Send commands without waiting for their replies."""
        reader = self._open(host, [LOGIN, *lines])
        reader.on_replies = lambda _: None if reader.waiting else reader.close()

    def _open(self, host: Host, lines: list[str], *, is_local: bool = True) -> Reader:
        reader = Reader(self._world, host.process, is_local=is_local)
        reader.send([line.encode().split() for line in lines])
        return reader

    def _ask(self, packets: list[tuple[Host, list[str]]], *, is_local: bool = True) -> list[list[object]]:
        """A node that was cut off closes its clients once, and drops their commands. Those are sent again."""
        found = self._collect([self._open(*packet, is_local=is_local) for packet in packets])
        return [
            self._collect([self._open(*packet, is_local=is_local)])[0] if replies[0] is None else replies
            for packet, replies in zip(packets, found, strict=True)
        ]

    def _collect(self, readers: list[Reader]) -> list[list[object]]:
        if self._world.wait(lambda: "waiting" * any(each.waiting for each in readers), PATIENCE_S, step_s=0.002):
            raise BrokenPromiseError(f"no answer to {next(each for each in readers if each.waiting).waiting[0]}")
        for reader in readers:
            reader.close()
        return [reader.replies for reader in readers]

    def look(self, hosts: list[Host]) -> dict[int, View]:
        """Return what each of these hosts shows, if its node runs."""
        hosts = [host for host in hosts if host.is_up]
        attempts = [f"AUTH default {password}" for password in self.default_passwords]
        views = {}
        packets = [(host, ["PING", *attempts, LOGIN, *_QUESTIONS]) for host in hosts]
        for host, replies in zip(hosts, self._ask(packets), strict=True):
            pong, *results, login = replies[: -len(_QUESTIONS)]
            if login != b"OK":
                raise BrokenPromiseError(f"unasked: n{host.index} answers the login of admin with {login}")
            values = dict(
                zip((*DIRECTIVES, EDIT_QUORUM, *USERS), map(_value_in, replies[-len(_QUESTIONS) :]), strict=True)
            )
            accepted = [each for each, result in zip(self.default_passwords, results, strict=True) if result == b"OK"]
            views[host.index] = View(values | {PASSWORD: " ".join(accepted)}, is_open=pong == b"PONG")
        return views


def _value_in(reply: Any) -> str:
    """Return the value in a reply to CONFIG GET or ACL GETUSER."""
    if reply is None:
        return ""
    if len(reply) == 2:
        return str(reply[1].decode())
    fields = dict(zip(reply[::2], reply[1::2], strict=True))
    return login_in([*(f"#{each.decode()}" for each in fields[b"passwords"]), *fields[b"keys"].decode().split()])
