"""Searches a text for a regular expression in linear time.

The expression becomes a Thompson automaton. Each set of its states that a text reaches becomes a state of a
deterministic automaton, so most characters cost one look-up.

Rule 1: All work is charged, at about 25 ns a step. So a whole budget of `selectors.STEPS_MAX` is spent within 50 ms.
Rule 2: An automaton belongs to one `Search`. If commands shared it, their cost would depend on earlier commands, and
one replica could refuse a document that another has indexed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from respkv.datatypes.json.regex_syntax import Assertion, Characters, Choice, Regex, Repetition, is_word, parse_regex

Charge = Callable[[int], None]

_STEPS_TO_PARSE: Final = 100
_STEPS_TO_BUILD: Final = 40
_STEPS_TO_BEGIN: Final = 64
_STEPS_TO_READ: Final = 2
_STEPS_TO_VISIT: Final = 16
_STEPS_TO_ADD_TRANSITION: Final = 100
_PIECE: Final = 1024
_MATCHED: Final = -1
_FAILED: Final = -2


class Automaton:
    """A regular expression, and the transitions that its searches have computed so far."""

    def __init__(self, pattern: str, charge: Charge) -> None:
        charge(_STEPS_TO_PARSE * (1 + len(pattern)))
        regex = parse_regex(pattern)
        charge(_STEPS_TO_BUILD * regex.size)
        self._tests: list[Characters | Assertion | None] = []
        self._successors: list[list[int]] = []
        self._start = self._build(regex, _MATCHED)
        self._is_anchored = all(sequence[:1] == [Assertion("start")] for sequence in regex.sequences)
        self._sets: list[tuple[frozenset[int], str]] = [(frozenset([self._start]), "")]
        """For each deterministic state: its Thompson states, and a character of the kind that was last read."""
        self._numbers = {self._sets[0]: 0}
        self._transitions: list[dict[str, int]] = [{}]

    def is_found_in(self, text: str, charge: Charge) -> bool:
        charge(_STEPS_TO_BEGIN)
        state, transitions = 0, self._transitions
        for start in range(0, len(text), _PIECE):
            piece = text[start : start + _PIECE]
            charge(_STEPS_TO_READ * len(piece))
            for character in piece:
                try:
                    state = transitions[state][character]
                except KeyError:
                    state = self._add_transition(state, character, charge)
                if state < 0:
                    return state == _MATCHED
        last = transitions[state].get("")
        return (self._add_transition(state, "", charge) if last is None else last) == _MATCHED

    def _add_state(self, test: Characters | Assertion | None, successors: list[int]) -> int:
        self._tests.append(test)
        self._successors.append(successors)
        return len(self._tests) - 1

    def _build(self, regex: Regex, following: int) -> int:
        """Add the states of an expression that leads to the state `following`, and return the first of them."""
        if isinstance(regex, Choice):
            starts = []
            for sequence in regex.sequences:
                state = following
                for part in reversed(sequence):
                    state = self._build(part, state)
                starts.append(state)
            return starts[0] if len(starts) == 1 else self._add_state(None, starts)
        if not isinstance(regex, Repetition):
            return self._add_state(regex, [following])
        state = following
        if regex.most is None:
            state = self._add_state(None, [following])
            self._successors[state].append(self._build(regex.child, state))
        else:
            for _ in range(regex.most - regex.least):
                state = self._add_state(None, [self._build(regex.child, state), following])
        for _ in range(regex.least):
            state = self._build(regex.child, state)
        return state

    def _add_transition(self, state: int, character: str, charge: Charge) -> int:
        """Return the deterministic state after a character. The empty string stands for the end of the text."""
        states, before = self._sets[state]
        reached = self._advance(states, before, character, charge)
        if reached is None:
            target = _MATCHED
        elif not character or (self._is_anchored and not reached):
            target = _FAILED
        else:
            if not self._is_anchored:
                reached.add(self._start)
            kind = "a" if is_word(character) else "\n" if character == "\n" else " "
            key = frozenset(reached), kind
            target = self._numbers.setdefault(key, len(self._sets))
            if target == len(self._sets):
                self._sets.append(key)
                self._transitions.append({})
        self._transitions[state][character] = target
        return target

    def _advance(self, states: frozenset[int], before: str, character: str, charge: Charge) -> set[int] | None:
        """Return the Thompson states after a character, or None if the expression has matched before it."""
        charge(_STEPS_TO_ADD_TRANSITION)
        pending, seen, reached = list(states), set(), set()
        while pending:
            state = pending.pop()
            if state in seen:
                continue
            seen.add(state)
            if state == _MATCHED:
                continue
            test, successors = self._tests[state], self._successors[state]
            if isinstance(test, Characters):
                tries = 1 + len(test.ranges) // 2 + len(test.classes)
                charge(_STEPS_TO_VISIT * (1 + tries * (1 + 2 * test.ignores_case)))
                if character and test.has(character):
                    reached.add(successors[0])
            else:
                charge(_STEPS_TO_VISIT * (1 + len(successors)))
                if test is None or test.holds(before, character):
                    pending += successors
        return None if _MATCHED in seen else reached
