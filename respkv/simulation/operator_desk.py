"""The machines of an operator: their files, which of them run and reach each other, and what they show to clients."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from respkv.config.conf_lines import EDIT_QUORUM, PASSWORD, USER
from respkv.simulation.clients import Reader
from respkv.simulation.config_files import ConfigFiles, Texts, login_in
from respkv.simulation.network import Pairs
from respkv.simulation.operator_promises import DIRECTIVES, USERS, View
from respkv.simulation.process import Process
from respkv.simulation.world import World

ADMIN: Final = {f"{USER}admin": "secret ~*"}
"""The user with which the operator logs in. No action changes it."""
PATIENCE_S: Final = 60.0
_LOGIN: Final = "AUTH admin secret"
_QUESTIONS: Final = (
    *(f"CONFIG GET {name}" for name in (*DIRECTIVES, EDIT_QUORUM)),
    *(f"ACL GETUSER {line.removeprefix(USER)}" for line in USERS),
)


class BrokenPromiseError(Exception):
    """A check has failed. The run ends, because later failures would only follow from it."""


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
        self._cut: Pairs = []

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

    def groups(self) -> list[list[Host]]:
        """Return the running members that reach each other."""
        running = [host for host in self.members if host.is_up]
        return [[host for host in running if host.place == place] for place in sorted({host.place for host in running})]

    @property
    def is_whole(self) -> bool:
        return self.groups() == [self.members]

    def pause(self, seconds: float) -> None:
        self._world.schedule.run_until(self._world.schedule.now + seconds)

    def send(self, host: Host, *lines: str) -> list[object]:
        """Return the replies to some commands."""
        return self._ask([host], [_LOGIN, *lines])[0][1:]

    def _ask(self, hosts: list[Host], lines: list[str]) -> list[list[object]]:
        readers = [Reader(self._world, host.process) for host in hosts]
        for reader in readers:
            reader.send([line.encode().split() for line in lines])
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
        for host, replies in zip(hosts, self._ask(hosts, ["PING", *attempts, _LOGIN, *_QUESTIONS]), strict=True):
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
