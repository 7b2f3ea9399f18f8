"""Random JSON commands give what they give on a plain Python value.

The model shares no code with respkv. It draws a path as a list of steps, and changes its value in place.
"""

from __future__ import annotations

import copy
import json
import random
import re

import pytest

from tests.support.keyspace_alone import Leader
from tests.support.replies import decoded

NAMES = "abc"
ERROR = "an error"
TYPES = {dict: b"object", list: b"array", str: b"string", int: b"integer", float: b"number", bool: b"boolean"}


def text_of(value):
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()


def draw_value(rng, depth=2):
    kind = rng.randrange(4) if depth else 0
    if kind == 1:
        return [draw_value(rng, depth - 1) for _ in range(rng.randrange(5))]
    if kind >= 2:
        return {name: draw_value(rng, depth - 1) for name in rng.sample(NAMES, rng.randint(kind - 2, 3))}
    return rng.choice([0, 1, 2, -7, 1.0, 0.5, True, False, None, "", "é"])


def draw_steps(rng):
    return [
        rng.choice([*NAMES, *NAMES, 0, 1, -1, "*", "..*", "..a", "1:", "?"]) for _ in range(rng.choice((0, 1, 1, 2, 3)))
    ]


def path_of(steps):
    forms = {"*": "[*]", "..*": "..*", "..a": "..a", "1:": "[1:]", "?": "[?(@>0)]"}
    return "$" + "".join(forms.get(step, f"[{step}]" if isinstance(step, int) else f".{step}") for step in steps)


class Place:
    """A member of a container."""

    def __init__(self, above, container, step):
        self.container, self.step, self.value = container, step, container[step]
        self.trail = () if above is None else (*above.trail, step)

    def put(self, value):
        self.container[self.step] = copy.deepcopy(value)

    def members(self):
        steps = {dict: list, list: lambda value: range(len(value))}.get(type(self.value), lambda _: ())(self.value)
        return [Place(self, self.value, step) for step in steps]

    def select(self, step):
        members = self.members()
        if step in {"..*", "..a"}:
            return self.select(step[2]) + [each for member in members for each in member.select(step)]
        if step == "?":
            tested = members if isinstance(self.value, (dict, list)) else [self]
            return [each for each in tested if type(each.value) in {int, float} and each.value > 0]
        if step in {"1:", -1}:
            return (members[-1:] if step == -1 else members[1:]) if isinstance(self.value, list) else []
        return [member for member in members if step in {"*", member.step}]


def outermost(places):
    trails = {place.trail: place for place in places}
    return [place for trail, place in trails.items() if not any(trail[:end] in trails for end in range(len(trail)))]


def merged(target, patch):
    """The function of RFC 7396."""
    if not isinstance(patch, dict):
        return copy.deepcopy(patch)
    target = target if isinstance(target, dict) else {}
    for name, member in patch.items():
        if member is None:
            target.pop(name, None)
        else:
            target[name] = merged(target.get(name), member)
    return target


class Model:
    """Each command is a method that draws its further words, and returns them with the reply."""

    def __init__(self, rng):
        self.rng, self.top, self.steps = rng, [], []

    def find(self, steps=None):
        places = [Place(None, self.top, 0)] if self.top else []
        for step in self.steps if steps is None else steps:
            places = [each for place in places for each in place.select(step)]
        return places

    def each(self, types, change):
        """Change each value once, the deeper ones last."""
        places, replies = self.find(), {}
        for place in sorted(places, key=lambda place: len(place.trail)):
            if type(place.value) in types and place.trail not in replies:
                replies[place.trail] = change(place)
        return [replies.get(place.trail) for place in places] if self.top else ERROR

    def create(self, value):
        if not self.steps:
            self.top.append(value)
            return b"OK"
        if not self.top or self.steps[-1] not in set(NAMES) or not set(self.steps) <= {*NAMES, 0, 1, -1}:
            return ERROR
        for parent in self.find(self.steps[:-1]):
            if isinstance(parent.value, dict):
                parent.value[self.steps[-1]] = value
                return b"OK"
        return None

    def set(self):
        value, mode = draw_value(self.rng, 3 - len(self.steps)), self.rng.choice([[], [], [], ["NX"], ["XX"]])
        words, places = [text_of(value), *mode], self.find()
        if mode == (["NX"] if places else ["XX"]):
            return words, None
        for place in outermost(places):
            place.put(value)
        return words, b"OK" if places else self.create(value)

    def merge(self):
        patch, places = draw_value(self.rng), {place.trail: place for place in self.find()}
        for place in sorted(places.values(), key=lambda place: -len(place.trail)):
            place.container[place.step] = merged(place.value, patch)
        return [text_of(patch)], b"OK" if places else self.create(patch)

    def forget(self):
        places = outermost(self.find())
        for place in sorted(places, key=lambda place: -place.step if isinstance(place.step, int) else 0):
            del place.container[place.step]
        return [], len(places)

    def clear(self):
        places = [
            each for each in outermost(self.find()) if each.value and type(each.value) in {dict, list, int, float}
        ]
        for place in places:
            place.put({dict: {}, list: []}.get(type(place.value), 0))
        return [], len(places) if self.top else ERROR

    def calculate(self, operation):
        amount = self.rng.choice([1, -2, 0.5, 1.0, 0.1])

        def change(place):
            place.put(operation(place.value, amount))
            return place.container[place.step]

        results = self.each({int, float}, change)
        return [text_of(amount)], results if results is ERROR else text_of(results)

    def numincrby(self):
        return self.calculate(lambda number, amount: number + amount)

    def nummultby(self):
        return self.calculate(lambda number, amount: number * amount)

    def toggle(self):
        return [], self.each({bool}, lambda place: place.put(not place.value) or int(not place.value))

    def strappend(self):
        return [b'"x"'], self.each({str}, lambda place: place.put(place.value + "x") or len(place.value.encode()) + 1)

    def arrappend(self):
        values = [draw_value(self.rng, 1) for _ in range(self.rng.randint(1, 3))]
        reply = self.each({list}, lambda place: place.value.extend(copy.deepcopy(values)) or len(place.value))
        return list(map(text_of, values)), reply

    def arrinsert(self):
        index, value = self.rng.randint(-2, 2), draw_value(self.rng, 1)
        words = [index, text_of(value)]
        if any(isinstance(place.value, list) and len(place.value) < abs(index) for place in self.find()):
            return words, ERROR
        return words, self.each({list}, lambda each: each.value.insert(index, copy.deepcopy(value)) or len(each.value))

    def arrpop(self):
        index = self.rng.randint(-3, 3)

        def pop(place):
            size = len(place.value)
            return text_of(place.value.pop(max(-size, min(index, size - 1)))) if size else None

        return [index], self.each({list}, pop)

    def arrtrim(self):
        start, stop = self.rng.randint(-3, 3), self.rng.choice([-1, 0, 1, 2, 9])

        def trim(place):
            place.value[:] = place.value[start : stop + 1 or None]
            return len(place.value)

        return [start, stop], self.each({list}, trim)

    def arrindex(self):
        wanted = text_of(draw_value(self.rng, 0))
        texts = self.each({list}, lambda place: list(map(text_of, place.value)))
        if texts is ERROR:
            return [wanted], ERROR
        return [wanted], [None if each is None else each.index(wanted) if wanted in each else -1 for each in texts]

    def objkeys(self):
        return [], self.each({dict}, lambda place: [name.encode() for name in place.value])

    def get(self):
        return [], text_of([place.value for place in self.find()]) if self.top else None

    def type(self):
        return [], [TYPES.get(type(place.value), b"null") for place in self.find()] if self.top else None


COMMANDS = (
    "set set set set merge merge forget clear numincrby numincrby nummultby toggle strappend arrappend arrappend "
    "arrinsert arrpop arrtrim arrindex objkeys get type"
)


def same_numbers(reply):
    """Python prints exponents in another way."""
    if isinstance(reply, list):
        return list(map(same_numbers, reply))
    return text_of(json.loads(reply)) if isinstance(reply, bytes) and re.search(rb"\de|0\.0000", reply) else reply


@pytest.mark.slow_cases
@pytest.mark.parametrize("seeds", [range(3), range(3, 40)], ids=str)
def test_random_commands_give_what_they_give_on_a_plain_value(seeds):
    for seed in seeds:
        rng, leader = random.Random(seed), Leader()
        model = Model(rng)
        for number in range(300):
            name, model.steps = rng.choice(COMMANDS.split()), draw_steps(rng)
            if len(text_of(model.top)) not in range(20, 3000):
                name, model.steps = "set", []
            words, expected = getattr(model, name)()
            words = [f"JSON.{name.upper()}", "k", path_of(model.steps), *words]
            (reply,), (whole,) = decoded(leader(*words)), decoded(leader("JSON.GET", "k"))
            assert (ERROR if isinstance(reply, Exception) else same_numbers(reply)) == expected, (seed, number, words)
            assert same_numbers(whole) == (text_of(model.top[0]) if model.top else None), (seed, number, words)
            if rng.random() < 0.3:
                leader.end_turn()
