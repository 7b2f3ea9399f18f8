"""`respkv metrics`: serves only the figures for Prometheus.

Unlike the page, they change nothing, so other machines may fetch them.
"""

from __future__ import annotations

import socket
from functools import partial

import trio
from hypercorn.config import Config
from hypercorn.trio import serve
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from respkv.cli.console.sampler import Sampler
from respkv.cli.console.web import STOP_SIGNALS, listen, metrics_of
from respkv.cli.output import EXIT_OK
from respkv.client.connection import Address


def run_metrics(address: Address, *, host: str, port: int) -> int:
    """Serve until a signal arrives, and return the exit code. The nodes may start later."""
    trio.run(_serve, Sampler(address), listen(host, port))
    return EXIT_OK


async def _answer(sampler: Sampler, request: Request) -> Response:
    if sampler.status is None:
        # Empty figures would look like a scrape that has worked.
        return PlainTextResponse(f"No answer from {sampler.address} yet. {sampler.problem}\n", 503)
    return metrics_of(sampler)


async def _serve(sampler: Sampler, listener: socket.socket) -> None:
    config = Config()
    config.bind = [f"fd://{listener.detach()}"]
    config.loglevel = "WARNING"
    with trio.open_signal_receiver(*STOP_SIGNALS) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(sampler.run)
            (place,) = await nursery.start(
                serve, Starlette(routes=[Route("/metrics", partial(_answer, sampler))]), config
            )
            print(f"{place}/metrics", flush=True)
            async for _ in signals:
                nursery.cancel_scope.cancel()
