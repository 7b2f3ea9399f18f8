from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from respkv.building import __main__ as building
from respkv.compilation import PACKAGE, WARNING_FILE

pytestmark = pytest.mark.slow

ONE = """from collections.abc import Iterator

class Box:
    def __init__(self, value: int) -> None:
        self.value = value

def boxes(count: int) -> Iterator[Box]:
    for number in range(count):
        yield Box(cold(number))

def cold(number: int) -> int:
    return number + 1
"""
TWO = """from sample.one import boxes

def total(count: int) -> int:
    return sum(map(lambda box: box.value, boxes(count)))
"""
BUILD = """
from pathlib import Path
from respkv.building import __main__ as building
from respkv.building.units import Heat

building.HOT_SIZE_MAX = 25_000
building.train = lambda: [Heat("sample/one.py", "boxes", 7, 9, 0.5), Heat("sample/two.py", "<lambda>", 4, 4, 0.5)]
building.main(Path("output"), ["sample/one.py", "sample/two.py"])
"""


def test_hot_and_cold_functions_of_two_modules_call_each_other(tmp_path: Path) -> None:
    (tmp_path / "sample").mkdir()
    for name, text in {"__init__": "", "one": ONE, "two": TWO}.items():
        (tmp_path / "sample" / f"{name}.py").write_text(text)
    environment = os.environ | {"PYTHONPATH": str(PACKAGE.parent)}
    subprocess.run([sys.executable, "-c", BUILD], cwd=tmp_path, env=environment, check=True)
    hot, cold = ((tmp_path / "build" / name).read_text() for name in ("_hot.c", "cold_0.c"))
    assert ('"boxes", 9' in hot, '"boxes", 9' in cold) == (True, False)
    assert ('"cold", 11' in hot, '"cold", 11' in cold) == (False, True)
    program = "from sample.two import total; print(total(4), type(total).__name__)"
    printed = subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path / "output", text=True)
    assert printed == "10 builtin_function_or_method\n"


def test_everything_is_optimized_if_the_training_fails(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(building, "HOT_SIZE_MAX", 1)
    Path("respkv").mkdir()
    Path("respkv/__init__.py").write_text("raise SystemExit('no cluster')")
    Path("__native_one.c").write_text("int one;\n")
    library = building.Extension("library", ["__native_one.c"])
    building.regroup(library)
    assert library.sources == ["_hot.c", "all_0.c"]
    assert Path("all_0.c").read_text().endswith("int one;\n")
    assert Path(WARNING_FILE).read_text() == "the training run failed, so all functions were optimized: no cluster"
