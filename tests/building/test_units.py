from __future__ import annotations

from respkv.building.units import Heat, choose_hot, join, split


def function(name: str, *, path: str = "a.py", python: str = "", line: int = 0, body: str = "") -> str:
    traceback = f'    CPy_AddTraceback("{path}", "{python}", {line}, globals);\n' if python else ""
    return f"PyObject *{name}(PyObject *self) {{\n{body}{traceback}}}\n"


OFTEN = function("CPyDef_a___One___run", python="run", line=3, body="    CPyDef_a___Made();\n")
RARELY = function("CPyDef_a___Two___run", python="run", line=12)
NEVER = function("CPyDef_a___Three___run", python="run", line=22)
HEATS = [Heat("a.py", "run", 2, 5, share=0.5), Heat("a.py", "run", 11, 15, share=0.01)]


def test_functions_of_one_name_are_told_apart_by_their_lines() -> None:
    hot = choose_hot([NEVER + RARELY + OFTEN], HEATS, sizes_max=[10_000])[0]
    assert hot == {"CPyDef_a___One___run", "CPyDef_a___Two___run"}


def test_the_hottest_functions_fill_the_first_unit_and_the_next_ones_the_second() -> None:
    hot, warm = choose_hot([RARELY + OFTEN], HEATS, sizes_max=[len(OFTEN) + 1] * 2)
    assert (hot, warm) == ({"CPyDef_a___One___run"}, {"CPyDef_a___Two___run"})
    assert choose_hot([RARELY + OFTEN], HEATS, sizes_max=[len(OFTEN) + 1]) == [hot]


def test_a_module_that_the_training_missed_is_not_optimized() -> None:
    missed = function("CPyDef_b___read", path="b.py", python="read", line=7)
    assert choose_hot([OFTEN, missed], HEATS, sizes_max=[10_000])[0] == {"CPyDef_a___One___run"}


def test_a_function_that_cannot_fail_is_found_through_its_wrapper() -> None:
    source = function("CPyDef_a___run") + function("CPyPy_a___run", python="run", line=2)
    assert choose_hot([source], HEATS, sizes_max=[10_000])[0] == {"CPyDef_a___run", "CPyPy_a___run"}


def test_a_class_is_allocated_and_freed_by_hot_functions_if_a_hot_function_creates_it() -> None:
    support = {"CPyDef_a___Made", "CPyDef_a_____mypyc__Made_setup", "a___Made_dealloc"}
    classes = "".join(f"static PyTypeObject CPyType_a___{name}_template_ = {{\n}};\n" for name in ("Made", "Other"))
    source = classes + "".join(map(function, [*support, "a___Other_dealloc", "a___Made_set_field"])) + OFTEN
    assert choose_hot([source], HEATS, sizes_max=[10_000])[0] == {*support, "CPyDef_a___One___run"}


def test_a_private_class_is_allocated_by_a_hot_function_too() -> None:
    creator = function("CPyDef_a___One___run", python="run", line=3, body="    CPyDef_a____Made();\n")
    source = "static PyTypeObject CPyType_a____Made_template_ = {\n};\n" + function("CPyDef_a_____mypyc___3_Made_setup")
    assert "CPyDef_a_____mypyc___3_Made_setup" in choose_hot([source + creator], HEATS, sizes_max=[10_000])[0]


def test_only_what_both_parts_need_stops_being_static() -> None:
    cold = "static int\ncold(void)\n{\n    return hot() + other[0];\n}\n"
    hot, rest = split(
        "static int table[2];\nstatic int other[2];\nstatic int\nhot(void)\n{\n    return table[0];\n}\n" + cold,
        {"hot"},
    )
    assert hot == "extern int table[2];\nextern int\nhot(void);\nint\nhot(void)\n{\n    return table[0];\n}\n"
    assert rest == "int table[2];\nstatic int other[2];\nint\nhot(void);\n" + cold


def test_units_stay_below_their_limit_unless_one_source_is_larger() -> None:
    assert join(["aa", "b", "cc", "ddddd", "e"], size_max=3) == ["aab", "cc", "ddddd", "e"]
