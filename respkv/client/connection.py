"""Connects to one node with redis-py."""

from __future__ import annotations

import os
import ssl
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Any

import msgspec
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from respkv.client.replies import pairs_of as pairs_of  # noqa: PLC0414 - for those who connect
from respkv.client.replies import password_refusal, with_tls_advice
from respkv.client.replies import refusal_of as refusal_of  # noqa: PLC0414
from respkv.config.founders import host_and_port
from respkv.errors import RespkvError

LOOPBACK = "127.0.0.1"
CONNECT_TIMEOUT_S = 3.0
REPLY_TIMEOUT_S = 10.0


class UnreachableError(RespkvError):
    """A server gave no answer that can be used."""


@dataclass(frozen=True, slots=True)
class Address:
    """A server, and how to log in there."""

    host: str
    port: int
    password: str | None = None
    options: Mapping[str, Any] = field(default_factory=dict, compare=False)
    """Further options for a connection of redis-py: those for TLS, or those in a URL."""
    password_advice: str = "Give it with -a, or in REDISCLI_AUTH."
    tls_files: Mapping[str, str] = field(default_factory=dict, compare=False)
    """The CA, certificate and key on the command line, as options of redis-py. They are kept even without TLS here,
    because the source of an import may need them."""

    def __str__(self) -> str:
        return str(self.options.get("path") or host_and_port(self.host, self.port))

    def in_database(self, number: int) -> Address:
        """Return the address for connections that select a database."""
        return replace(self, options={**self.options, "db": number})

    def at(self, host: str, port: int) -> Address:
        """Return the address of another node of the same cluster, with the same login."""
        of_socket = {"path", "connection_class"} if "path" in self.options else set()
        return replace(
            self,
            host=host,
            port=port,
            options={name: each for name, each in self.options.items() if name not in of_socket},
        )


def connect(address: Address, *, timeout_s: float = REPLY_TIMEOUT_S) -> Any:
    """Return a redis-py client that never retries, and leaves replies as they are.

    RESPKV_USER in the environment names the user.
    """
    usual: dict[str, Any] = {
        "username": os.environ.get("RESPKV_USER"),
        "password": address.password,
        "socket_connect_timeout": min(timeout_s, CONNECT_TIMEOUT_S),
        "socket_timeout": timeout_s,
        "retry": Retry(NoBackoff(), 0),
        "redis_connect_func": _log_in,
    }
    place = {} if "path" in address.options else {"host": address.host, "port": address.port}
    options = {**usual, **address.options, **place, "protocol": 2}
    if options.get("connection_class") is redis.SSLConnection:
        # Like the nodes and redis-cli, accept a CA without keyUsage. By default, Python refuses it.
        options["ssl_exclude_verify_flags"] = [ssl.VERIFY_X509_STRICT]
    client = redis.Redis.from_pool(redis.ConnectionPool(**options))
    client.response_callbacks.clear()
    return client


def _log_in(connection: Any) -> None:
    """Begin a connection. The node has to answer for all keys, even with `cluster-redirect` or on a shard port.

    Only after that does a shard port allow SELECT.
    """
    database, connection.db = connection.db, 0
    try:
        connection.on_connect()
    finally:
        connection.db = database
    connection.send_command("RESPKV", "REDIRECT", "NO")
    # Redis and older nodes do not know the command.
    with suppress(redis.ResponseError):
        connection.read_response()
    if database:
        connection.send_command("SELECT", database)
        connection.read_response()


def is_database_refused(reply: Any) -> bool:
    """Return whether a reply is the error for a database that the user's rule `db=` does not name."""
    return isinstance(reply, redis.ResponseError) and str(reply).endswith("No permissions to access database")


@contextmanager
def explained(address: Address) -> Iterator[None]:
    """Turn any exception of redis-py into an UnreachableError of one sentence."""
    try:
        yield
    except redis.AuthenticationError as error:
        said = password_refusal(str(error), server=str(address), advice=address.password_advice)
        raise UnreachableError(said) from None
    except (redis.ConnectionError, redis.TimeoutError, OSError) as error:
        has_tls = address.options.get("connection_class") is redis.SSLConnection
        raise UnreachableError(f"no answer from {address}: {with_tls_advice(str(error), has_tls=has_tls)}") from None
    except redis.ResponseError as error:
        number = f" {address.options.get('db', 0)}" if is_database_refused(error) else ""
        raise UnreachableError(f"{address} answered: {refusal_of(error)}{number}") from None
    except msgspec.DecodeError as error:
        raise UnreachableError(
            f"{address} sent a reply of another form ({error}): is it respkv, and of this version?"
        ) from None


def report_of[T](client: Any, form: type[T], *words: str | bytes) -> T:
    """Run a subcommand of RESPKV whose reply is JSON."""
    reply = client.execute_command("RESPKV", *words)
    if not isinstance(reply, bytes):
        raise msgspec.DecodeError(f"{type(reply).__name__} instead of a bulk string")
    return msgspec.json.decode(reply, type=form)
