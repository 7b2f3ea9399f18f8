"""The outcome of an error: its bytes, what nodes conclude from it, and that only `errors.py` has its words."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

from respkv.coordinator import refusals
from respkv.errors import (
    ClientError,
    NoQuorumError,
    Outcome,
    QuorumTimeoutError,
    RefusalError,
    ScriptRefusedError,
    error_from,
)

PACKAGE = Path(__file__).parents[2] / "respkv"
EXEMPT = {"errors.py", "cli", "simulation"}
"""The command line has messages of its own, and the simulator checks replies without the code that words them."""
IN_PART = b"-TIMEOUT a part of the command may have taken effect, and the rest has failed: "
TEXTS = {
    Outcome.NOTHING_DONE: (b"why; nothing was done", True),
    Outcome.NOTHING_CHANGED: (b"why; nothing was changed", True),
    Outcome.LEADER_DID_NOTHING: (b"why, and did nothing", True),
    Outcome.PRIMARY_DID_NOTHING: (b"why; the key's primary did nothing", True),
    Outcome.MAY_TAKE_EFFECT: (b"why; it may still take effect", False),
    Outcome.COMMAND_MAY_TAKE_EFFECT: (b"why; the command may still take effect", False),
    Outcome.LATER_WRITE_MAY_TAKE_EFFECT: (b"why; this one may still take effect", False),
    Outcome.MAY_HAVE_TAKEN_EFFECT: (b"why; the command may have taken effect", False),
    Outcome.ALL_OR_NONE: (b"why; all of it or none of it takes effect", False),
    Outcome.IN_PART: (b"a part of the command may have taken effect, and the rest has failed: why", False),
    Outcome.COMMAND_CARRIED_OUT: (b"the command was carried out, but why", False),
    Outcome.TRANSACTION_CARRIED_OUT: (b"the transaction was carried out, but why", False),
}
"""The text that released nodes send and expect, and whether it promises that the command had no effect."""


@pytest.mark.parametrize("outcome", Outcome)
def test_an_outcome_means_the_same_as_a_value_and_as_bytes(outcome: Outcome) -> None:
    text, is_refusal = TEXTS[outcome]
    error = QuorumTimeoutError("why", outcome=outcome)
    reply = error.reply()
    assert reply == b"-TIMEOUT %b\r\n" % text
    assert refusals.is_from_respkv(reply)
    assert refusals.denies_effect(reply) == is_refusal
    assert refusals.may_have_effect(reply) != is_refusal
    assert refusals.promises_all_or_none(reply) == (outcome is Outcome.ALL_OR_NONE)
    after_effect = IN_PART + b"why\r\n" if is_refusal else reply
    assert refusals.after_effect(reply) == after_effect
    for each in (error, error_from(reply), RefusalError.quoting(error)):
        assert (each.outcome, each.reply()) == (outcome, reply)


@pytest.mark.parametrize(
    ("error", "reply"),
    [
        (NoQuorumError("why"), IN_PART + b"NOQUORUM why\r\n"),
        (ClientError("why"), b"-ERR why\r\n"),
        (ClientError("why", outcome=Outcome.NOTHING_CHANGED, tail=". Retry"), IN_PART + b"ERR why. Retry\r\n"),
        (QuorumTimeoutError("a node said BUSY; nothing was done"), IN_PART + b"a node said BUSY\r\n"),
    ],
)
def test_no_error_denies_the_effect_of_an_earlier_step(error: ClientError, reply: bytes) -> None:
    assert refusals.after_effect(error.reply()) == reply


@pytest.mark.parametrize(
    ("refusal", "reply"),
    [
        (RefusalError("why."), b"-ERR why; nothing was done\r\n"),
        (RefusalError("why", outcome=Outcome.NOTHING_DONE), b"-ERR why; nothing was done\r\n"),
        (NoQuorumError("why."), b"-NOQUORUM why.\r\n"),
    ],
)
def test_a_refused_script_says_once_that_nothing_was_done(refusal: RefusalError, reply: bytes) -> None:
    assert ScriptRefusedError(refusal).refusal.reply() == reply


def lines_with_outcomes(source: str) -> list[int]:
    """Return the lines whose strings have the words of an outcome. Docstrings and comments may have them."""
    phrases = [each.phrase for each in Outcome if all(word in source for word in each.phrase.split())]
    nodes = list(ast.walk(ast.parse(source))) if phrases else []
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    return [
        node.lineno
        for node in nodes
        if isinstance(node, ast.Constant) and node not in docstrings
        if any(phrase in str(node.value) for phrase in phrases)
    ]


@pytest.mark.slow
def test_only_errors_py_has_the_words_of_outcomes() -> None:
    found = [
        f"{path.relative_to(PACKAGE)}:{line}"
        for path in sorted(PACKAGE.rglob("*.py"))
        if path.relative_to(PACKAGE).parts[0] not in EXEMPT
        for line in lines_with_outcomes(path.read_text())
    ]
    assert found == [], "pass `outcome=` to the error instead"


@pytest.mark.parametrize(
    ("source", "lines"),
    [
        ('raise ClientError(f"{why}; nothing was done")', [1]),
        ('LATE = (b"-TIMEOUT it may still " b"take effect")', [1]),
        ('"""Says that nothing was done."""  # It did nothing.', []),
    ],
)
def test_words_of_outcomes_are_found(source: str, lines: list[int]) -> None:
    assert lines_with_outcomes(source) == lines
