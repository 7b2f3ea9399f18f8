"""Random JSON commands give what they give on a plain Python value. The model uses no code of the product."""

from __future__ import annotations

import copy
import json
import random
from collections import Counter

import pytest

from respkv.storage import open_collections
from tests.support.keyspace_alone import Leader
from tests.support.replies import decoded

NAMES = "abcd"
GONE = object()
TYPES = {dict: "object", list: "array", str: "string", int: "integer", float: "number", bool: "boolean"}


def text(value):
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()


def keys_of(value):
    return list(value) if type(value) is dict else list(range(len(value))) if type(value) is list else []


def containers_in(value):
    return [value, *[each for key in keys_of(value) for each in containers_in(value[key])]]


def draw_value(rng, depth=2):
    kind = rng.randrange(7 if depth else 3)
    if kind < 3:
        return rng.choice([rng.randint(-2, 5), rng.randint(0, 9) / 4, "é" * rng.randrange(3), None, True, False])
    if kind < 5:
        return {name: draw_value(rng, depth - 1) for name in rng.sample(NAMES, rng.randrange(5))}
    return [draw_value(rng, depth - 1) for _ in range(rng.randrange(5))]


def draw_step(rng):
    """Return the text of a selector, and a function from a value to the keys that it selects."""
    name, index, end, stride = rng.choice(NAMES), rng.randint(-2, 2), rng.randint(-2, 4), rng.randint(1, 2)

    def indexes(value):
        return keys_of(value) if type(value) is list else []

    def is_positive(value):
        return type(value) is dict and type(value.get(name)) in {int, float} and value[name] > 0

    return rng.choice(
        3 * [(f'["{name}"]', lambda value: [key for key in keys_of(value) if key == name])]
        + [
            (f"[{index}]", lambda value: [key for key in indexes(value) if key in {index, index + len(value)}]),
            (f"[{index}:{end}:{stride}]", lambda value: indexes(value)[index:end:stride]),
            ("[*]", keys_of),
            ('["b","a"]', lambda value: [key for key in "ba" if key in keys_of(value)]),
            (f"[?(@.{name}>0)]", lambda value: [key for key in keys_of(value) if is_positive(value[key])]),
        ]
    )


def merged(target, patch):
    """RFC 7396."""
    if type(patch) is not dict:
        return copy.deepcopy(patch)
    target = target if type(target) is dict else {}
    for name, member in patch.items():
        if member is None:
            target.pop(name, None)
        else:
            target[name] = merged(target.get(name), member)
    return target


def swept(value):
    if type(value) is dict:
        return {name: swept(member) for name, member in value.items() if member is not GONE}
    return [swept(member) for member in value if member is not GONE] if type(value) is list else value


class Model:
    """Each command changes the value, and returns its arguments after the path and its reply."""

    def __init__(self, rng):
        self.rng, self.box, self.matches = rng, [None], []

    def draw_path(self):
        """Return a path, and keep its matches: each a container and a key."""
        path, self.matches = "$", [(self.box, 0)]
        for number in range(self.rng.choice([0, 1, 1, 1, 2, 2, 3])):
            step, select = draw_step(self.rng)
            values = self.values()
            if not number and self.rng.random() < 0.4:
                path, values = path + "..", containers_in(values[0])
            path, self.matches = path + step, [(value, key) for value in values for key in select(value)]
        return path

    def values(self):
        return [container[key] for container, key in self.matches]

    def outermost(self):
        inner = {id(each) for value in self.values() for each in containers_in(value)}
        return [(container, key) for container, key in self.matches if id(container) not in inner]

    def describe(self, wanted, describe):
        return [describe(value) if type(value) is wanted else None for value in self.values()]

    def replace(self, types, change):
        """Returns the new values."""
        changed = [type(value) in types for value in self.values()]
        for (container, key), is_changed in zip(self.matches, changed, strict=True):
            container[key] = change(container[key]) if is_changed else container[key]
        return [value if is_changed else None for value, is_changed in zip(self.values(), changed, strict=True)]

    def splice(self, part, values=()):
        arrays = self.values()
        for array in arrays:
            if type(array) is list:
                array[part] = copy.deepcopy(values)
        return [len(array) if type(array) is list else None for array in arrays]

    def json_get(self):
        return [], text(self.values())

    def json_type(self):
        return [], [TYPES.get(type(value), "null").encode() for value in self.values()]

    def json_objkeys(self):
        return [], self.describe(dict, lambda members: [name.encode() for name in members])

    def json_objlen(self):
        return [], self.describe(dict, len)

    def json_arrlen(self):
        return [], self.describe(list, len)

    def json_strlen(self):
        return [], self.describe(str, lambda string: len(string.encode()))

    def json_arrindex(self):
        wanted = text(draw_value(self.rng, 0))
        return [wanted], self.describe(
            list, lambda array: next((at for at in keys_of(array) if text(array[at]) == wanted), -1)
        )

    def json_set(self):
        value = draw_value(self.rng)
        for container, key in self.matches:
            container[key] = copy.deepcopy(value)
        return [text(value), "XX"], b"OK" if self.matches else None

    def json_merge(self):
        patch = {name: self.rng.choice([None, draw_value(self.rng)]) for name in self.rng.sample(NAMES, 2)}
        # With `..`, the inner matches come later.
        for container, key in reversed(self.matches):
            container[key] = merged(container[key], patch)
        return [text(patch)], b"OK"

    def json_del(self):
        count = len(self.outermost())
        for container, key in self.matches:
            container[key] = GONE
        self.box = swept(self.box)
        return [], count

    def json_clear(self):
        self.matches = [(each, key) for each, key in self.outermost() if each[key]]
        cleared = self.replace({dict, list, int, float}, lambda old: type(old)() if keys_of(old) else 0)
        return [], len(cleared) - cleared.count(None)

    def json_numincrby(self):
        amount = self.rng.choice([1, -3, 0.1, 2.0])
        return [amount], text(self.replace({int, float}, lambda old: old + amount))

    def json_nummultby(self):
        factor = self.rng.choice([2, 0.5])
        return [factor], text(self.replace({int, float}, lambda old: old * factor))

    def json_toggle(self):
        return [], self.replace({bool}, lambda old: not old)

    def json_strappend(self):
        return ['"ü"'], [new and len(new.encode()) for new in self.replace({str}, lambda old: old + "ü")]

    def json_arrappend(self):
        values = [draw_value(self.rng) for _ in range(self.rng.randint(1, 2))]
        return [*map(text, values)], self.splice(slice(10**9, None), values)

    def json_arrinsert(self):
        shortest = min([len(value) for value in self.values() if type(value) is list], default=0)
        index, values = self.rng.randint(-shortest, shortest), [draw_value(self.rng), 7]
        return [index, *map(text, values)], self.splice(slice(index, index), values)

    def json_arrpop(self):
        index = self.rng.choice([0, -1])
        popped = self.describe(list, lambda array: text(array[index]) if array else None)
        self.splice(slice(index, index + 1 or None))
        return [index], popped

    def json_arrtrim(self):
        start, stop, arrays = self.rng.randint(0, 2), self.rng.randint(0, 4), self.values()
        for array in arrays:
            if type(array) is list:
                array[:] = array[start : stop + 1]
        return [start, stop], [len(array) if type(array) is list else None for array in arrays]


COMMANDS = [name for name in vars(Model) if name.startswith("json_")]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_random_commands_do_what_they_do_to_a_plain_value(seed, monkeypatch):
    """With odd seeds the collection stays open, so that its tree follows the changes and is not built anew."""
    if seed % 2:
        monkeypatch.setattr(open_collections, "_is_small", lambda _: False)
    rng, leader, changes = random.Random(seed), Leader(), Counter()
    model = Model(rng)
    for number in range(800):
        if number % 40 == 0 or not model.box or not 20 < len(text(model.box)) < 2000:
            model.box = [{name: draw_value(rng, 3) for name in NAMES}]
            assert leader("JSON.SET", "k", "$", text(model.box[0])) == b"+OK\r\n"
        before, name, path = text(model.box), rng.choice(COMMANDS), model.draw_path()
        while not model.matches and (name == "json_merge" or rng.random() < 0.8):
            path = model.draw_path()
        arguments, expected = getattr(model, name)()
        words = [name.upper().replace("_", "."), "k", path, *arguments]
        assert decoded(leader(*words)) == [expected], (before, words)
        if number % 3:
            leader.end_turn()
        assert decoded(leader("JSON.GET", "k", "$")) == [text(model.box) if model.box else None], (before, words)
        changes[name] += text(model.box) != before
    assert len(+changes) == 12
