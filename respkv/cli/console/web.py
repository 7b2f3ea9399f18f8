"""Serves the page, its data and the metrics for Prometheus.

This is the HTTP server of the console. The page can stop and start nodes, so access to it is restricted.

Rule 1: everything but the files of the page needs the token, which is only in the address that the command prints. So
neither other sites nor other users of the machine can read or change the cluster.
Rule 2: on a loopback address, the metrics need no token. It then answers only requests for a loopback name. Otherwise
another site could read them, by letting its own name lead to this address (DNS rebinding).
"""

from __future__ import annotations

import errno
import secrets
import signal
import socket
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec
import trio
from hypercorn.config import Config
from hypercorn.trio import serve
from msgspec.structs import replace
from prometheus_client import CONTENT_TYPE_LATEST
from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.requests import Request
from starlette.responses import FileResponse, PlainTextResponse, Response
from starlette.routing import Route

from respkv.cli.console.controls import Controls
from respkv.cli.console.exposition import exposition
from respkv.cli.console.history import separated
from respkv.cli.console.sampler import FAILURES, Sampler
from respkv.cli.console.top_keys import top_keys
from respkv.cli.console.verdict import judge
from respkv.cli.node_lists import in_shown_order
from respkv.cli.output import EXIT_OK, addressed
from respkv.cli.status_summary import summary
from respkv.client.connection import LOOPBACK, Address, connect, explained, report_of
from respkv.commands.cluster.reports import Node, Status
from respkv.config.founders import host_and_port, is_wildcard
from respkv.errors import RefusedError

PAGE: Final = Path(__file__).parent / "page"
FILES: Final = {"/": "index.html"} | {f"/{path.name}": path.name for path in PAGE.iterdir()}
NAMES: Final = (LOOPBACK, "localhost")
TOKEN_HEADER: Final = "x-console-token"
HEADERS: Final = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
    "img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-store",
}
DIRECTIVES: Final = frozenset(("replication-factor", "read-quorum", "write-quorum", "sloppy-quorum"))
CUT_S: Final = 30
TOKEN_BYTES: Final = 24
STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)

Answer = Callable[[Request], Awaitable[Any]]


class Console:
    """The answers to requests."""

    def __init__(self, sampler: Sampler, token: str, *, host: str = LOOPBACK) -> None:
        """`host` is the address on which it listens."""
        self._host = host
        self._sampler = sampler
        self._token = token
        self._controls = Controls()

    def app(self) -> Starlette:
        pages = [Route(path, partial(_send_file, name)) for path, name in FILES.items()]
        reads = {"/data": self.data, "/ring": self.ring, "/key": self.key}
        reads |= {f"/{name}": partial(top_keys, self._sampler, name.upper()) for name in ("hot", "large")}
        changes = {"/settings": self.settings, "/node": self.node, "/cut": self.cut, "/traffic": self.traffic}
        changes["/link"] = self.link
        routes = [
            *pages,
            Route("/metrics", self.metrics),
            *(Route(path, partial(self._guarded, answer)) for path, answer in reads.items()),
            *(Route(path, partial(self._guarded, answer), methods=["POST"]) for path, answer in changes.items()),
        ]
        names = [*NAMES, self._host] if self._is_local() else ["*"]
        return Starlette(
            routes=routes, middleware=[Middleware(TrustedHostMiddleware, allowed_hosts=names, www_redirect=False)]
        )

    def _is_local(self) -> bool:
        return self._host.startswith("127.") or self._host in NAMES

    async def _guarded(self, answer: Answer, request: Request) -> Response:
        """Check where a request comes from, and answer it as JSON."""
        origin = request.headers.get("origin")
        if origin is not None and origin != f"http://{request.headers['host']}":
            return PlainTextResponse("This page belongs to another site.", 403, HEADERS)
        if not secrets.compare_digest(request.headers.get(TOKEN_HEADER, "").encode(), self._token.encode()):
            return PlainTextResponse("Open the address that `respkv console` has printed.", 403, HEADERS)
        try:
            found = await answer(request)
        except (RefusedError, *FAILURES) as error:
            return PlainTextResponse(str(error), 409, HEADERS)
        return Response(msgspec.json.encode(found), media_type="application/json", headers=HEADERS)

    async def metrics(self, request: Request) -> Response:
        if not self._is_local():
            return PlainTextResponse("With --bind, the console has no metrics: run `respkv metrics`.", 403, HEADERS)
        return metrics_of(self._sampler)

    async def data(self, request: Request) -> object:
        """Return everything that changes from second to second."""
        sampler, traffic = self._sampler, self._sampler.traffic
        latest = sampler.history.latest
        self._controls.learn(latest)
        picture, pairs = sampler.picture, separated(latest)
        verdict = judge(picture, pairs, problem=sampler.problem) if picture else None
        if verdict is not None:
            verdict = replace(verdict, notes=[addressed(note, sampler.address) for note in verdict.notes])
        return {
            "problem": sampler.problem,
            "status": sampler.status,
            "node_order": [node.id for node in in_shown_order(sampler.nodes)],
            "verdict": verdict,
            "notes": verdict.notes if verdict and not sampler.problem else [],
            "summary": summary(picture.status) if picture else [],
            "refusals": picture.refusals if picture else {},
            "memory": {node: reading.total(["used_memory_rss"]) for node, reading in latest.items()},
            "clients": {node: reading.total(["connected_clients"]) for node, reading in latest.items()},
            "free_disk": {node: reading.free_disk_bytes() for node, reading in latest.items()},
            "errors": sampler.history.errors(),
            "events": list(sampler.events.recent),
            "slow_commands": sampler.slow_commands.newest(),
            "slowlog_refusal": sampler.slow_commands.refusal(),
            "controllable": [node.id for node in sampler.nodes if self._controls.find(node)],
            "separated": pairs,
            "can_cut": sampler.can_cut,
            "ring_parts": len(sampler.holders),
            "link": self._controls.link(),
            "series": sampler.history.series(),
            "costs": [cost._asdict() for cost in sampler.costs],
            "measured": sampler.measured(),
            "traffic": {"is_on": traffic.is_on, "reads": traffic.reads, "stale": traffic.stale},
        }

    async def ring(self, request: Request) -> object:
        """Return the ids of the nodes of each part of the ring."""
        return self._sampler.holders

    async def key(self, request: Request) -> object:
        """Return where a key is stored, and what each replica has."""
        name = request.query_params.get("name", "")
        database = request.query_params.get("database", "0")
        if database not in {"0", *(str(each.number) for each in self._sampler.databases)}:
            raise RefusedError("that database has no keys")
        ask = partial(self._sampler.ask, database=int(database))
        reply = await trio.to_thread.run_sync(ask, "RESPKV", "KEY", name.encode("utf-8", "surrogateescape"))
        return msgspec.Raw(reply)

    async def settings(self, request: Request) -> None:
        """Change N, R, W, or whether fallbacks count."""
        wanted = msgspec.json.decode(await request.body(), type=dict[str, str])
        if not wanted or not wanted.keys() <= DIRECTIVES:
            raise RefusedError("only the quorums can be changed here")
        words = [word for pair in wanted.items() for word in pair]
        await trio.to_thread.run_sync(self._sampler.ask, "CONFIG", "SET", *words)
        await self._sampler.refresh_status()

    async def node(self, request: Request) -> None:
        """Stop, kill or start a node."""
        wanted = msgspec.json.decode(await request.body(), type=dict[str, str])
        node = self._find(wanted.get("node", ""))
        match wanted.get("action"):
            case "stop":
                client = self._sampler.client_of(node.host, node.port)
                await trio.to_thread.run_sync(self._controls.stop, node, client)
            case "kill":
                self._controls.kill(node)
            case "start":
                self._controls.start(node)
            case _:
                raise RefusedError("a node can be stopped, killed or started")
        self._note(f"{wanted['action']} {node.name}")

    async def cut(self, request: Request) -> None:
        """Cut the network between two nodes for a while: let each ignore the other one."""
        nodes = [self._find(name) for name in msgspec.json.decode(await request.body(), type=tuple[str, str])]
        for node, other in (nodes, reversed(nodes)):
            client = self._sampler.client_of(node.host, node.port)
            await trio.to_thread.run_sync(client.execute_command, "DEBUG", "IGNORE", other.id, CUT_S)
        self._note(f"partition the network between {nodes[0].name} and {nodes[1].name} for {CUT_S} s")

    async def link(self, request: Request) -> None:
        """Cut off the regions that the request lists, and heal the link of all others."""
        regions = msgspec.json.decode(await request.body(), type=list[str])
        self._controls.cut_only(regions)
        self._note(f"cut off {', '.join(sorted(set(regions)))}" if regions else "heal the link")

    async def traffic(self, request: Request) -> None:
        """Begin or end to send test traffic."""
        self._sampler.traffic.is_on = msgspec.json.decode(await request.body(), type=bool)

    def _note(self, action: str) -> None:
        self._sampler.events.add(time.time_ns() / 1e9, "change", f"From the console: {action}")

    def _find(self, name: str) -> Node:
        for node in self._sampler.nodes:
            if node.id == name:
                return node
        raise RefusedError("there is no such node")


def metrics_of(sampler: Sampler) -> Response:
    """Return the last readings of all nodes for Prometheus."""
    refusing = sampler.picture.refusals if sampler.picture else {}
    margins = sampler.status.margins if sampler.status else ()
    return Response(
        exposition(sampler.nodes, sampler.history.latest, sampler.databases, refusing, margins=margins),
        headers=HEADERS | {"Content-Type": CONTENT_TYPE_LATEST},
    )


async def _send_file(name: str, request: Request) -> Response:
    return FileResponse(PAGE / name, headers=HEADERS)


def listen(host: str, port: int) -> socket.socket:
    """`*` stands for all addresses of IPv4, and of IPv6 if the machine has it."""
    try:
        if host != "*":
            return socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
        if socket.has_dualstack_ipv6():
            return socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True)
        return socket.create_server(("", port))
    except OSError as error:
        cause = str(error.strerror).partition(" (")[0]
        advice = f". If port {port} is in use, choose another one with --listen" * (error.errno == errno.EADDRINUSE)
        raise RefusedError(f"cannot listen on {host_and_port(host, port)}: {cause}{advice}") from None


def run_console(address: Address, *, host: str, port: int) -> int:
    """Serve until a signal arrives, and return the exit code."""
    with listen(host, port) as listener:
        with explained(address), connect(address) as client:
            report_of(client, Status, "STATUS")
        trio.run(_serve, address, host, listener)
    return EXIT_OK


async def _serve(address: Address, host: str, listener: socket.socket) -> None:
    sampler, token = Sampler(address, reads_slowlog=True), secrets.token_urlsafe(TOKEN_BYTES)
    place = host_and_port(LOOPBACK if is_wildcard(host) else host, listener.getsockname()[1])
    config = Config()
    config.bind = [f"fd://{listener.detach()}"]
    config.loglevel = "WARNING"
    with trio.open_signal_receiver(*STOP_SIGNALS) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(sampler.run)
            nursery.start_soon(sampler.traffic.run, lambda: sampler.nodes)
            await nursery.start(serve, Console(sampler, token, host=host).app(), config)
            print(
                f"http://{place}/#{token}\n\nOpen this address in a browser. Ctrl-C ends the console; the nodes go on.",
                flush=True,
            )
            async for _ in signals:
                nursery.cancel_scope.cancel()
