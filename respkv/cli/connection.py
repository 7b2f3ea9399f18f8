"""Connects to one node with redis-py."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, NamedTuple

import msgspec
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from respkv.cli.output import refuse
from respkv.config.founders import host_and_port

LOOPBACK = "127.0.0.1"
EXIT_UNREACHABLE = 2
CONNECT_TIMEOUT_S = 3.0
REPLY_TIMEOUT_S = 10.0
PASSWORD_ADVICE = "Give it with -a, or in REDISCLI_AUTH."


class Tls(NamedTuple):
    """The files for a TLS connection. Without a CA, those of the system are trusted."""

    ca_file: str | None
    cert_file: str | None
    key_file: str | None


@dataclass(frozen=True, slots=True)
class Address:
    """The address of a node, with its password and the files for TLS."""

    host: str
    port: int
    password: str | None = None
    tls: Tls | None = None

    def __str__(self) -> str:
        """Format the address like the prompt of redis-cli."""
        return host_and_port(self.host, self.port)


def connect(address: Address, *, timeout_s: float = CONNECT_TIMEOUT_S, reply_timeout_s: float = REPLY_TIMEOUT_S) -> redis.Redis:
    """Return a client that reports failures at once instead of retrying. RESPKV_USER in the environment names the user."""
    tls: dict[str, Any] = {}
    if address.tls:
        ca_file, cert_file, key_file = address.tls
        # Like redis-cli, check who signed the certificate, but not the name in it.
        tls = {"ssl": True, "ssl_ca_certs": ca_file, "ssl_certfile": cert_file, "ssl_keyfile": key_file, "ssl_check_hostname": False}
    return redis.Redis(
        host=address.host,
        port=address.port,
        username=os.environ.get("RESPKV_USER"),
        password=address.password,
        socket_connect_timeout=timeout_s,
        socket_timeout=reply_timeout_s,
        retry=Retry(NoBackoff(), 0),
        protocol=2,
        **tls,
    )


@contextmanager
def explained(address: Address, *, advice: str = PASSWORD_ADVICE) -> Iterator[None]:
    """Explain any exception of redis-py in one sentence, and exit with code 2. `advice` says where the password belongs."""
    try:
        yield
    except redis.AuthenticationError as error:
        _give_up(f"{address} refused the password: {str(error).rstrip('.')}. {advice}")
    except (redis.ConnectionError, redis.TimeoutError, OSError) as error:
        _give_up(f"no answer from {address}: {error}")
    except redis.ResponseError as error:
        _give_up(f"{address} answered: {error}")
    except msgspec.DecodeError as error:
        _give_up(f"{address} sent a reply of another form ({error}): is it respkv, and of this version?")


def ask(address: Address, *command: str | bytes) -> bytes:
    """Run a command that returns a bulk string."""
    with connect(address) as client:
        reply: Any = client.execute_command(*command)
    if not isinstance(reply, bytes):
        raise msgspec.DecodeError(f"{type(reply).__name__} instead of a bulk string")
    return reply


def pairs_of(reply: object) -> dict[str, str]:
    """Return the fields of an INFO reply. Some versions of redis-py have parsed it already."""
    if isinstance(reply, Mapping):
        return {str(name): str(value) for name, value in reply.items()}
    text = reply.decode("utf-8", "replace") if isinstance(reply, bytes) else str(reply)
    return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)


def _give_up(sentence: str) -> None:
    refuse(sentence)
    raise SystemExit(EXIT_UNREACHABLE)
