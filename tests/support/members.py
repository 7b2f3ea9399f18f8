"""A cluster in one process whose members start from configuration files, and can start again with other ones."""

from __future__ import annotations

import json
import random
from pathlib import Path

from respkv import formats
from respkv.cluster.state import NODE_FILE, RING_FILE
from respkv.config.conf_file import configure
from respkv.engine.process_facts import ProcessFacts
from respkv.node import turns
from respkv.node.membership.addresses import ADDRESSES_FILE, encode_addresses
from respkv.node.startup import Startup
from respkv.placement.next_ring import first_ring
from respkv.server.config_file import ConfigFile, read_files
from respkv.server.start import lines_of_start
from respkv.storage.small_files import COMPLETE_NAME
from tests.support.harness import World
from tests.support.tables import DictTables

ADMIN = "user admin on >admin ~* &* +@all"


class Members(World):
    """In the texts of files, `; ` separates the lines. Tests log in as `admin` unless `default` is open."""

    def __init__(self, folder: Path, conf: str, *options: str, count=3, format_in_use=formats.NEWEST, **files: str):
        super().__init__(count)
        self.folder = folder
        self.starts = {}
        self.logins = [("admin", "admin")]
        ring = first_ring(self.ring.members, ring_size=64, replica_count=min(count, 3), format_in_use=format_in_use)
        for index, process in enumerate(self.processes):
            self.crash(index)
            others = encode_addresses(each for each in self.addresses if each is not process.address)
            process.files = {NODE_FILE: process.address.node.encode(), RING_FILE: ring.marked(format_in_use)}
            process.files |= {ADDRESSES_FILE: others, COMPLETE_NAME: b"1"}
        for index in range(count):
            self.start(index, conf, *options, **files)

    def path(self, index: int, name: str = "conf") -> Path:
        return self.folder / f"{name}{index}"

    def write(self, index: int, **files: str) -> None:
        """`acl` is the aclfile, and `more` a file that `conf` can include."""
        for name, text in files.items():
            located = text.replace("include more", f"include {self.path(index, 'more')}")
            self.path(index, name).write_text(located.replace("; ", "\n") + "\n")

    def start(self, index: int, conf: str | None = None, *options: str, is_cut_off=False, **files: str) -> str:
        """Start a member again, by default with the files that it has. Returns what it logs."""
        self.write(index, **files, **({} if conf is None else {"conf": conf}))
        acl = ["--aclfile", str(self.path(index, "acl"))] if self.path(index, "acl").exists() else []
        self.starts[index] = configure([str(self.path(index)), "--ring-size", "64", *acl, *options], read=read_files)
        return self.rebuild(index, is_cut_off=is_cut_off)

    def rebuild(self, index: int, *, is_cut_off=False) -> str:
        """Build the node again, as its process does for a rebuild."""
        process, start = self.processes[index], self.starts[index]
        if process.is_alive:
            self.crash(index)
        self.now += 0.1
        self._mail = [each for each in self._mail if each[2] is not process]
        self._mail.sort(key=lambda each: each[:2])
        lines = lines_of_start(start, wall_ms=self.wall_ms)
        startup = Startup(process.address, settings=start.settings, files=process.files, lines=lines)
        process.files |= startup.new_files
        restoration = startup.restore([], now=self.now, connect=lambda _: None)
        restoration.read_tables(DictTables())
        facts = ProcessFacts(config=ConfigFile(start.conf_file), aclfile=ConfigFile(start.settings.aclfile))
        rng = random.Random(self.rng.random())
        process.node = startup.build_node(
            restoration,
            files=process.files,
            damages=[],
            listed=[],
            rng=rng,
            now=self.now,
            wall_ms=self.wall_ms,
            facts=facts,
        )
        process.is_alive, process.wake_at, process.arrivals, process.events = True, self.now, [], []
        for other in self.processes:
            if other is not process and other.is_alive and not is_cut_off:
                other.arrivals.append(turns.PeerOpened(process.address.node))
                process.arrivals.append(turns.PeerOpened(other.address.node))
        self.run(1.0)
        return self.log(index)

    def roll(self, conf: str | None = None, *options: str, **files: str) -> str:
        return "\n".join(self.start(index, conf, *options, **files) for index in range(len(self.processes)))

    def log(self, index: int) -> str:
        return "\n".join(text for _, text in self.processes[index].events)

    def ask(self, index: int, *commands: str) -> list[object]:
        client = self.connect(index)
        any(client("AUTH", *login) == b"OK" for login in self.logins)
        replies = [client(*(word.strip('"') for word in command.split())) for command in commands]
        self.run(0.5)
        return replies

    def order(self, index: int, *commands: str) -> None:
        assert set(self.ask(index, *commands)) <= {b"OK", 1}

    def _running(self) -> list[int]:
        return [index for index, process in enumerate(self.processes) if process.is_alive]

    def value(self, name: str = "write-quorum") -> str:
        """Return the value that all running nodes have."""
        (text,) = {self.nodes[index].settings.show(name) for index in self._running()}
        return text

    def accepted(self, user: str, tried: str) -> list[str]:
        """Return the passwords that each running node accepts. `*` stands for any."""
        found = []
        for index in self._running():
            client = self.connect(index)
            words = [word for word in ("*", *tried.split()) if client("AUTH", user, word) == b"OK"]
            found.append("*" if "*" in words else " ".join(words))
        return found

    def warned(self, word: str) -> list[int]:
        """Return the nodes that RESPKV STATUS reports with a word."""
        self.run(2.0)
        nodes = json.loads(self.ask(self._running()[0], "RESPKV STATUS")[0])["nodes"]
        ids = [address.node for address in self.addresses]
        return sorted(ids.index(node["id"]) for node in nodes if word in node["unfinished"].split(","))
