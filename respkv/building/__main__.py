"""Compile modules of the package in the current folder: `python -m respkv.building OUTPUT FILE...`."""

from __future__ import annotations

import json
import multiprocessing
import os
import shutil
import subprocess
import sys
import sysconfig
from collections import defaultdict
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path
from typing import Any

from mypyc.build import mypycify
from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext

from respkv.building import units
from respkv.compilation import SWITCH, WARNING_FILE

GROUP = "respkv_hot"
HOT_SIZE_MAX = 24_000_000
"""So many characters of C are optimized. This also bounds the memory of the C compiler."""
UNIT_SIZE_MAX = 4_000_000
COMPILERS_MAX = 4
TRAINING_S_MAX = 1800
FLAGS = ["-fvisibility=hidden", "-fno-plt", "-Wno-all", "-Wno-error", "-Werror=implicit-function-declaration"]
"""Call the functions of other units and of Python directly, and spend no time on warnings about generated code."""
EXACT_FLAGS = ["-ffp-contract=off"]
"""Round as Python does. A fused multiply-add, as on arm64, would change the last digits of distances."""
GCC_FLAGS = ["-ftrack-macro-expansion=0", "--param=ggc-min-heapsize=400000"]
"""Keep no details for messages about macros, and collect the compiler's garbage only above 400 MB."""
COLD_PREFIX = "cold_"
PRELUDE = f"""
#include <Python.h>
#include <CPy.h>
#pragma GCC visibility push(hidden)
#include "__native_{GROUP}.h"
#include "__native_internal_{GROUP}.h"
#pragma GCC visibility pop
"""
"""Hidden declarations also make a function that is in no unit an error of the linker, and not of a starting node."""


class BuildUnits(build_ext):  # type: ignore[misc]
    """Compiles the units of an extension on several cores, and the cold ones without optimization."""

    def build_extensions(self) -> None:
        compile_files = self.compiler.compile
        with ThreadPoolExecutor(min(len(os.sched_getaffinity(0)), COMPILERS_MAX)) as pool:

            def compile_each(files: list[str], *, extra_postargs: list[str], **options: Any) -> list[str]:
                def compile_one(file: str) -> str:
                    level = ["-O0"] if Path(file).name.startswith(COLD_PREFIX) else []
                    return str(compile_files([file], extra_postargs=extra_postargs + level, **options)[0])

                return list(pool.map(compile_one, files))

            self.compiler.compile = compile_each
            super().build_extensions()


def generate(files: list[str]) -> list[Extension]:
    """Let mypyc write its C. Return the library, followed by the shim that loads each module from it."""
    return mypycify(files, opt_level="2", debug_level="0", multi_file=True, group_name=GROUP)


def train() -> list[units.Heat] | None:
    """Return the profile of the training. If that fails, leave a warning and return None."""
    output = Path("profile.json")
    command = [sys.executable, "-m", "respkv.building.training", str(output)]
    environment = os.environ | {SWITCH: "no", "PYTHONHASHSEED": "0"}
    try:
        subprocess.run(command, env=environment, capture_output=True, timeout=TRAINING_S_MAX, check=True)
    except subprocess.SubprocessError as error:
        said = (getattr(error, "stderr", None) or b"").decode(errors="replace").strip().rpartition("\n")[2]
        Path(WARNING_FILE).write_text(f"the training run failed, so all functions were optimized: {said or error}")
        return None
    return [units.Heat(*row) for row in json.loads(output.read_text())]


def regroup(library: Extension) -> None:
    """Replace the sources of the library with a hot unit and cold ones."""
    generated = [Path(file) for file in library.sources if Path(file).name.startswith("__native")]
    runtime = "".join(f'#include "{Path(file).resolve()}"\n' for file in library.sources if Path(file) not in generated)
    sources = [path.read_text() for path in generated]
    if sum(map(len, sources)) > HOT_SIZE_MAX and (heats := train()):
        names = units.choose_hot(sources, heats, size_max=HOT_SIZE_MAX)
        hot, rest = zip(*(units.split(source, names) for source in sources), strict=True)
        prefix = COLD_PREFIX
    else:
        hot, rest, prefix = (), tuple(sources), "all_"
    # The hot unit takes the longest, so it starts first: setuptools sorts the sources by name.
    texts = {"_hot": runtime + PRELUDE + "".join(hot)}
    texts |= {f"{prefix}{at}": PRELUDE + text for at, text in enumerate(units.join(rest, size_max=UNIT_SIZE_MAX))}
    library.sources = [_write(generated[0].with_name(f"{name}.c"), text) for name, text in texts.items()]
    is_gcc = "gcc" in os.environ.get("CC", sysconfig.get_config_var("CC"))
    library.extra_compile_args = library.extra_compile_args + FLAGS + EXACT_FLAGS + (GCC_FLAGS if is_gcc else [])


def join_shims(shims: list[Extension]) -> list[tuple[Extension, list[str]]]:
    """Return one shim for each package, with the other modules that it can load. That saves most runs of the compiler.

    Python calls the function that is named after the last part of a module's name, which is unique in a package.
    """
    packages = defaultdict(list)
    for shim in shims:
        packages[shim.name.rpartition(".")[0]].append(shim)
    joined = []
    for first, *others in packages.values():
        texts = [Path(shim.sources[0]).read_text() for shim in (first, *others)]
        lines = [line for text in texts for line in text.splitlines() if "PyInit___init__" not in line]
        _write(Path(first.sources[0]), "\n".join(lines))
        first.extra_compile_args = [*first.extra_compile_args, "-O0"]
        joined.append((first, [shim.name for shim in others]))
    return joined


def _write(path: Path, text: str) -> str:
    path.write_text(text)
    return str(path)


def build(library: Extension, shims: list[Extension], output: Path) -> None:
    regroup(library)
    joined = join_shims(shims)
    arguments = ["--quiet", "build_ext", "--parallel", "2", "--build-lib", str(output)]
    extensions = [library, *(shim for shim, _ in joined)]
    setup(name=GROUP, ext_modules=extensions, cmdclass={"build_ext": BuildUnits}, script_args=arguments)

    def path_of(module: str) -> Path:
        return Path(output, module.replace(".", "/") + sysconfig.get_config_var("EXT_SUFFIX"))

    for shim, others in joined:
        for name in others:
            shutil.copy(path_of(shim.name), path_of(name))


def main(output: Path, files: list[str]) -> None:
    # In a process of its own, mypyc gives its memory back before the C compiler needs it.
    with ProcessPoolExecutor(1, mp_context=multiprocessing.get_context("fork")) as pool:
        library, *shims = pool.submit(generate, files).result()
    build(library, shims, output)


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
