r"""Declares RPCs: the name of each, and how its argument and its answer become bytes. Pure.

    COUNT: Final = RpcMethod("count", argument=packed(list[int]), answer=packed(int))

    answers = yield from COUNT.ask(nodes, [1, 2])   # the caller
    total = sum(answers.good.values())

    def rpc_handlers(self) -> list[RpcHandler]:     # the part that serves it, which `node.wiring` lists
        return [COUNT.served_by(self._count)]

    def _count(self, request: RpcRequest, partitions: list[int]) -> None:
        request.answer(COUNT.encode_answer(42))

Rule 1: Nodes of other releases use the same names and bytes, so a declaration never changes. Add another one instead.
Rule 2: Any RPC can be answered with an error (b"-...\r\n"), which is not decoded. No other answer may begin with "-",
neither as bytes nor when it is decoded. The number 45 is that byte in msgpack, so it is sent in a longer form.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping, Sequence
from typing import Any, Final

import msgspec

from respkv.ids import NodeId
from respkv.transport.codec import decoder
from respkv.transport.steps import Rpc, RpcRequest

UNKNOWN_RPC: Final = b"-ERR unknown call\r\n"
"""The answer of an earlier release that lacks the RPC."""
SHORT_45: Final = b"-"
"""The number 45 as releases before 0.9.0 send it."""
_LONG_45: Final = b"\xcc-"
_pack: Final = msgspec.msgpack.Encoder().encode


class Codec[T]:
    """How values of one type are sent."""

    def __init__(self, *, encode: Callable[[T], bytes], decode: Callable[[bytes], T]) -> None:
        """`decode` raises PeerProtocolError for malformed bytes."""
        self.encode = encode
        self.decode = decode


def _encode(value: object) -> bytes:
    body = _pack(value)
    return _LONG_45 if body == SHORT_45 else body


def packed[T](shape: type[T]) -> Codec[T]:
    """Return the codec for a type in msgpack."""
    return Codec(encode=_encode, decode=decoder(shape))


RAW: Final[Codec[bytes]] = Codec(encode=bytes, decode=bytes)
"""Plain bytes, such as a key or a reply in RESP."""
NOTHING: Final[Codec[None]] = Codec(encode=lambda _: b"", decode=lambda _: None)
"""No argument. Whatever arrives is ignored."""


class RpcHandler:
    """An RPC and the function that serves it."""

    def __init__(self, name: str, *, decode: Callable[[bytes], Any], serve: Callable[[RpcRequest, Any], None]) -> None:
        """`serve` gets the request and its decoded argument."""
        self.name = name
        self.decode = decode
        self.serve = serve


class Answers[T]:
    """What the nodes have answered to one RPC. All fields keep the order of the step's result."""

    def __init__(self, raw: Mapping[NodeId, Any]) -> None:
        """`raw` is the result of an `Rpc` step."""
        self.nodes: list[NodeId] = list(raw)
        """All nodes that were asked."""
        self.good: dict[NodeId, T] = {}
        self.errors: dict[NodeId, bytes] = {}
        self.missing: list[NodeId] = []
        """The nodes whose answer did not come in time, or was malformed."""
        for node, answer in raw.items():
            if answer is None:
                self.missing.append(node)
            elif isinstance(answer, bytes) and answer.startswith(b"-"):
                self.errors[node] = answer
            else:
                self.good[node] = answer

    def answered(self) -> list[NodeId]:
        """Return the nodes that have answered, even if with an error."""
        return [node for node in self.nodes if node in self.good or node in self.errors]

    def failed(self) -> list[NodeId]:
        """Return the nodes whose answer is an error or missing."""
        return [node for node in self.nodes if node not in self.good]


class RpcMethod[Argument, Answer]:
    """The declaration of an RPC."""

    def __init__(self, name: str, *, argument: Codec[Argument], answer: Codec[Answer]) -> None:
        self.name = name
        self.encode_argument = argument.encode
        self.decode_argument = argument.decode
        self.encode_answer = answer.encode
        self.decode_answer = answer.decode

    def ask(
        self,
        nodes: Sequence[NodeId],
        argument: Argument,
        *,
        timeout_s: float | None = None,
        check: Callable[[Answer], None] | None = None,
    ) -> Generator[Rpc, Any, Answers[Answer]]:
        """Send the same argument to some nodes, and wait for their answers. The options are those of `to`."""
        raw = yield self.to(nodes, argument, timeout_s=timeout_s, check=check)
        return Answers(raw)

    def ask_each(
        self, arguments: Mapping[NodeId, Argument], *, timeout_s: float | None = None
    ) -> Generator[Rpc, Any, Answers[Answer]]:
        """Send each node an argument of its own, and wait for their answers."""
        raw = yield self.to_each(arguments, timeout_s=timeout_s)
        return Answers(raw)

    def ask_node(
        self, node: NodeId, argument: Argument, *, timeout_s: float | None = None
    ) -> Generator[Rpc, Any, Answer | None]:
        """Return the answer of one node, or None if it is an error or missing."""
        answers = yield from self.ask([node], argument, timeout_s=timeout_s)
        return answers.good.get(node)

    def to(
        self,
        nodes: Sequence[NodeId],
        argument: Argument,
        *,
        timeout_s: float | None = None,
        check: Callable[[Answer], None] | None = None,
    ) -> Rpc:
        """Return the step that sends the same argument to some nodes. The default timeout is `request-timeout`.

        `check` gets each decoded answer. If it raises PeerProtocolError, the answer counts as malformed.
        """
        return Rpc(nodes, self.name, self.encode_argument(argument), timeout_s, self._checking(check))

    def to_each(
        self,
        arguments: Mapping[NodeId, Argument],
        *,
        timeout_s: float | None = None,
        check: Callable[[Answer], None] | None = None,
    ) -> Rpc:
        """Return the step that sends each node an argument of its own."""
        bodies = {node: self.encode_argument(argument) for node, argument in arguments.items()}
        return Rpc(list(bodies), self.name, bodies, timeout_s, self._checking(check))

    def served_by(self, serve: Callable[[RpcRequest, Argument], None]) -> RpcHandler:
        """Return the handler for the RPC server. `serve` has to answer the request, at once or later, or raise."""
        return RpcHandler(self.name, decode=self.decode_argument, serve=serve)

    def _checking(self, check: Callable[[Answer], None] | None) -> Callable[[bytes], Answer]:
        if check is None:
            return self.decode_answer

        def decode(body: bytes) -> Answer:
            answer = self.decode_answer(body)
            check(answer)
            return answer

        return decode
