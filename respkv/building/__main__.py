"""Compile modules of the package in the current folder: `python -m respkv.building OUTPUT FILE...`."""

from __future__ import annotations

import multiprocessing
import os
import shutil
import sys
import sysconfig
from collections import defaultdict
from concurrent.futures import Future, ProcessPoolExecutor, ThreadPoolExecutor, as_completed
from functools import partial
from pathlib import Path
from typing import Any

from mypyc.build import mypycify
from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext

from respkv.building import stored_profile, units
from respkv.compilation import PROFILE_FILE, PROGRESS_PREFIX

GROUP = "respkv_hot"
HOT_SIZE_MAX, WARM_SIZE_MAX = 7_000_000, 14_000_000
"""So many characters of C are optimized. This also bounds the memory of the C compiler."""
UNIT_SIZE_MAX = 4_000_000
CORES = min(len(os.sched_getaffinity(0)), 4)
GENERATED_PERCENT, GROUPED_PERCENT, COMPILED_PERCENT = 22, 25, 99
"""How much of a build's time has passed after each phase, on two cores."""
FLAGS = ["-fvisibility=hidden", "-fno-plt", "-Wno-all", "-Wno-error", "-Werror=implicit-function-declaration"]
"""Call the functions of other units and of Python directly, and spend no time on warnings about generated code."""
EXACT_FLAGS = ["-ffp-contract=off"]
"""Round as Python does. A fused multiply-add, as on arm64, would change the last digits of distances."""
GCC_FLAGS = ["-ftrack-macro-expansion=0", "--param=ggc-min-heapsize=400000"]
"""Keep no details for messages about macros, and collect the compiler's garbage only above 400 MB."""
LEVELS = {"hot": ["-O2"], "warm": ["-O1"], "cold": ["-O0", "-D__builtin_expect(value,usual)=(value)"]}
"""The optimization of each kind of unit, in the order in which they start. The first take the longest. Without
optimization, branch hints only add code, and a fifth to the time."""
COSTS = {"hot": 5, "warm": 3, "cold": 1}
"""How long the same amount of C takes in each kind of unit."""
MYPY_CONFIG = """
[mypy]
ignore_missing_imports = True
follow_imports = silent
[mypy-hypothesis.*,pytest.*,_pytest.*,pkg_resources.*,idna.*]
follow_imports = skip
"""
"""An installation has no pyproject.toml. Only libraries import the skipped packages, which take long to check."""
PRELUDE = f"""
#include <Python.h>
#include <CPy.h>
#pragma GCC visibility push(hidden)
#include "__native_{GROUP}.h"
#include "__native_internal_{GROUP}.h"
#pragma GCC visibility pop
"""
"""Hidden declarations also make a function that is in no unit an error of the linker, and not of a starting node."""


def report(percent: int, phase: str) -> None:
    print(f"{PROGRESS_PREFIX}{percent} {phase}", flush=True)  # noqa: T201 - `compile_sources` reads it


def _kind_of(file: str) -> str:
    return Path(file).stem.partition("-")[0]


def _wait_with_progress(files: dict[Future[Any], str]) -> None:
    """Wait until all files are compiled, or one has failed."""
    costs = {run: Path(file).stat().st_size * COSTS[_kind_of(file)] for run, file in files.items()}
    report(GROUPED_PERCENT, f"compiling C, 0 of {len(files)} files")
    done = 0
    for count, run in enumerate(as_completed(files), 1):
        run.result()
        done += costs[run]
        percent = GROUPED_PERCENT + (COMPILED_PERCENT - GROUPED_PERCENT) * done // sum(costs.values())
        report(percent, f"compiling C, {count} of {len(files)} files")


class BuildUnits(build_ext):  # type: ignore[misc]
    """Compiles the units of the library on several cores, each with the optimization of its kind."""

    def build_extensions(self) -> None:
        compile_files = self.compiler.compile

        def compile_units(files: list[str], *, extra_postargs: list[str], **options: Any) -> list[str]:
            if _kind_of(files[0]) not in LEVELS:
                return list(compile_files(files, extra_postargs=extra_postargs, **options))
            pool = ThreadPoolExecutor(CORES)
            try:
                runs = {
                    pool.submit(compile_files, [file], extra_postargs=[*extra_postargs, *level], **options): file
                    for kind, level in LEVELS.items()
                    for file in files
                    if _kind_of(file) == kind
                }
                _wait_with_progress(runs)
            finally:
                pool.shutdown(cancel_futures=True)
            return [run.result()[0] for run in runs]

        self.compiler.compile = compile_units
        super().build_extensions()


def generate(files: list[str]) -> list[Extension]:
    """Let mypyc write its C. Return the library, followed by the shim that loads each module from it."""
    options = ["--config-file", _write(Path("mypy.ini"), MYPY_CONFIG), *files]
    return mypycify(options, opt_level="2", debug_level="0", multi_file=True, group_name=GROUP)


def regroup(library: Extension) -> None:
    """Replace the sources of the library with a hot unit, and warm and cold ones."""
    generated = [Path(file) for file in library.sources if Path(file).name.startswith("__native")]
    runtime = "".join(f'#include "{Path(file).resolve()}"\n' for file in library.sources if Path(file) not in generated)
    rest = tuple(path.read_text() for path in generated)
    heats = stored_profile.locate(stored_profile.read(PROFILE_FILE), Path())
    hot_names, warm_names = units.choose_hot(rest, heats, sizes_max=(HOT_SIZE_MAX, WARM_SIZE_MAX))
    with ProcessPoolExecutor(CORES, mp_context=multiprocessing.get_context("fork")) as pool:
        hot, rest = zip(*pool.map(partial(units.split, hot=hot_names), rest, chunksize=8), strict=True)
        warm, cold = zip(*pool.map(partial(units.split, hot=warm_names), rest, chunksize=8), strict=True)
    texts = {"hot": runtime + PRELUDE + "".join(hot)}
    for kind, parts in {"warm": warm, "cold": cold}.items():
        texts |= {f"{kind}-{at}": PRELUDE + text for at, text in enumerate(units.join(parts, size_max=UNIT_SIZE_MAX))}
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
    report(GENERATED_PERCENT, "choosing the functions to optimize")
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
    report(0, "translating Python to C")
    # In a process of its own, mypyc gives its memory back before the C compiler needs it.
    with ProcessPoolExecutor(1, mp_context=multiprocessing.get_context("fork")) as pool:
        library, *shims = pool.submit(generate, files).result()
    build(library, shims, output)


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
