"""A declaration gives both ends of an RPC the same bytes, and the same idea of what is malformed."""

from __future__ import annotations

import pytest

from respkv.coordinator.rpc import _read, ask_one, is_error
from respkv.errors import PeerProtocolError, RpcFailedError
from respkv.transport.rpc_methods import NOTHING, RAW, RpcMethod, packed

SUM = RpcMethod("sum", argument=packed(list[int]), answer=packed(int))


def test_answers_are_sorted_into_good_ones_errors_and_missing_ones() -> None:
    steps = SUM.ask(["a", "b", "c", "d"], [])
    assert next(steps).nodes == ["a", "b", "c", "d"]
    with pytest.raises(StopIteration) as ended:
        steps.send({"d": None, "c": 45, "b": b"-ERR no\r\n", "a": 0})
    answers = ended.value.value
    assert list(answers.good.items()) == [("c", 45), ("a", 0)]
    assert (answers.errors, answers.missing, answers.failed()) == ({"b": b"-ERR no\r\n"}, ["d"], ["d", "b"])


def test_the_handler_decodes_what_the_caller_sends() -> None:
    step, handler = SUM.to_each({"a": [1, 2], "b": []}), SUM.served_by(print)
    assert (step.nodes, step.name, step.argument) == (["a", "b"], handler.name, {"a": b"\x92\x01\x02", "b": b"\x90"})
    assert handler.decode(step.argument["a"]) == [1, 2]
    with pytest.raises(PeerProtocolError):
        handler.decode(b"\x01")


def test_no_argument_is_no_bytes() -> None:
    """It is not the nil of msgpack, which earlier releases do not send."""
    assert RpcMethod("ping", argument=NOTHING, answer=RAW).to(["a"], None).argument == b""


@pytest.mark.parametrize("answer", [b"\x90", b"\x04"], ids=["wrong type", "refused by the check"])
def test_answers_are_decoded_and_checked(answer: bytes) -> None:
    def check(total: int) -> None:
        if total != 3:
            raise PeerProtocolError("a wrong sum")

    step = SUM.to(["a"], [1, 2], check=check)
    assert step.decode(SUM.encode_answer(3)) == 3
    with pytest.raises(PeerProtocolError):
        step.decode(answer)


@pytest.mark.parametrize(("answer", "text"), [(None, "no answer"), (b"-ERR it is busy\r\n", "ERR it is busy")])
def test_asking_one_node_raises_unless_it_answers(answer: bytes | None, text: str) -> None:
    steps = ask_one(SUM.to(["a"], []))
    next(steps)
    with pytest.raises(RpcFailedError) as raised:
        steps.send({"a": answer})
    assert (str(raised.value), raised.value.answer) == (text, answer)


def test_no_number_is_sent_as_an_error() -> None:
    for number in range(-300, 300):
        answer = SUM.encode_answer(number)
        assert not is_error(answer)
        assert _read(SUM.decode_answer, answer) == number


def test_the_short_45_of_earlier_releases_is_a_number_only_where_one_is_expected() -> None:
    assert _read(SUM.decode_answer, b"-") == 45
    with pytest.raises(PeerProtocolError):
        _read(RAW.decode, b"-")
