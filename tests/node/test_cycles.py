"""A node leaves no reference cycles behind, because those that it has frozen would stay for ever."""

import ast
import gc
import re
from collections import Counter

import pytest

from respkv.compilation import HOT, PACKAGE, source_path
from respkv.simulation.mixed.mixed_scenario import draw_mixed
from respkv.simulation.process import Process, Startup
from respkv.simulation.verdict import play
from respkv.storage.section_cache import SectionCache

pytestmark = pytest.mark.slow


def keep_alive(monkeypatch, owner, name):
    """Keep the arguments and results of a method. A simulated crash would turn a whole node into garbage."""
    kept, method = [], getattr(owner, name)

    def keeping(*arguments, **options):
        kept.append((method(*arguments, **options), arguments, options))
        return kept[-1][0]

    monkeypatch.setattr(owner, name, keeping)


def leading_to_cycles(garbage):
    """Return the objects without those that merely hang from a cycle."""
    left = {id(each): each for each in garbage}
    while ends := [key for key, each in left.items() if left.keys().isdisjoint(map(id, gc.get_referents(each)))]:
        for key in ends:
            del left[key]
    return left.values()


@pytest.mark.release_cases
@pytest.mark.usefixtures("earlier_objects")
@pytest.mark.parametrize("seed", [2, 3])
def test_nothing_that_a_node_drops_needs_the_collector(monkeypatch, seed):
    keep_alive(monkeypatch, Process, "__init__")
    keep_alive(monkeypatch, Startup, "build_node")
    keep_alive(monkeypatch, SectionCache, "connect")
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        play(draw_mixed(seed))
        gc.collect()
        # An error is in a cycle with its traceback. That is garbage before the turn ends, so it is never frozen.
        types = Counter(type(each) for each in leading_to_cycles(gc.garbage) if not isinstance(each, Exception))
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
    assert [each.__name__ for each in types if re.match(r"respkv\.(?!simulation)", each.__module__)] == []


def functions_in(tree):
    return [node for node in ast.walk(tree) if node is not tree and isinstance(node, ast.FunctionDef | ast.Lambda)]


def test_no_inner_function_of_a_compiled_file_uses_an_inner_function():
    """Mypyc then stores them in the object that holds their variables, which they refer to."""
    found = []
    for module in HOT:
        for outer in functions_in(ast.parse(source_path(module).read_text())):
            inner = functions_in(outer)
            used = {node.id for each in inner for node in ast.walk(each) if isinstance(node, ast.Name)}
            found += [f"{module}: {each.name}" for each in inner if getattr(each, "name", "") in used]
    assert found == []


def test_no_inner_generator_calls_itself():
    """It is in a cycle with its variables, and can last long enough to be frozen."""
    found = [
        f"{path.name}: {inner.name}"
        for path in PACKAGE.rglob("*.py")
        if "yield" in (text := path.read_text()) and "simulation" not in path.relative_to(PACKAGE).parts
        for outer in functions_in(ast.parse(text))
        for inner in functions_in(outer)
        if any(isinstance(node, ast.Yield | ast.YieldFrom) for node in ast.walk(inner))
        and any(isinstance(node, ast.Name) and node.id == getattr(inner, "name", "") for node in ast.walk(inner))
    ]
    assert found == []
