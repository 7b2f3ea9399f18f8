from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from respkv.compilation import PACKAGE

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
TWO = """import Stemmer  # It has no types, and an installation has no pyproject.toml that allows that.
from sample.one import boxes
def total(count: int) -> int:
    return sum(map(lambda box: box.value, boxes(count)))
"""
PROFILE = [
    ("sample/one.py", "boxes", "", 0.0001),
    ("sample/two.py", "<lambda>", "total", 0.9),
    ("sample/two.py", "renamed", "", 0.9),
    ("sample/deleted.py", "cold", "", 0.9),
]
BUILD = """
from pathlib import Path
from respkv.building import __main__ as building

building.HOT_SIZE_MAX, building.PROFILE_FILE = 4_000, Path("profile.json")
building.main(Path("output"), ["sample/one.py", "sample/two.py"])
"""


def test_hot_warm_and_cold_functions_of_two_modules_call_each_other(tmp_path: Path) -> None:
    (tmp_path / "sample").mkdir()
    for name, text in {"__init__": "", "one": ONE, "two": TWO}.items():
        (tmp_path / "sample" / f"{name}.py").write_text(text)
    (tmp_path / "profile.json").write_text(json.dumps(PROFILE))
    environment = os.environ | {"PYTHONPATH": str(PACKAGE.parent)}
    subprocess.run([sys.executable, "-c", BUILD], cwd=tmp_path, env=environment, check=True)
    texts = {name: (tmp_path / "build" / f"{name}.c").read_text() for name in ("hot", "warm-0", "cold-0")}
    assert '"<lambda>"' in texts["hot"]
    assert [name for name, text in texts.items() if '"boxes", 9' in text] == ["warm-0"]
    assert [name for name, text in texts.items() if '"cold", 11' in text] == ["cold-0"]
    program = "from sample.two import total; print(total(4), type(total).__name__)"
    printed = subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path / "output", text=True)
    assert printed == "10 builtin_function_or_method\n"
