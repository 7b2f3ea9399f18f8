"""Run a campaign of atheris on respkv's parsers, one after the other.

python tools/fuzz.py                              # all targets
python tools/fuzz.py dump rdb --seconds 600       # some of them, for longer
python tools/fuzz.py dump --replay FILE           # one input, with its traceback
"""

from __future__ import annotations

import argparse
import hashlib
import importlib
import importlib.util
import random
import re
import resource
import subprocess
import sys
import traceback
from pathlib import Path
from typing import TYPE_CHECKING

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT))

from tools.fuzzing.mutations import INPUT_BYTES_MAX  # noqa: E402

if TYPE_CHECKING:
    from tools.fuzzing.targets import Target

NO_ATHERIS = "atheris is missing. Install it with `.venv/bin/pip install atheris`, or as the dependency group `fuzz`."
_LIBRARIES_MB = 1024
"""The address space of libraries and of the stacks of threads."""
_WATCHED = {
    "resp": ["respkv.resp", "respkv.config.quoting"],
    "acl": ["respkv.engine.users", "respkv.engine.acl_file", "respkv.server.config_file"],
    **dict.fromkeys(("path", "json"), ("respkv.datatypes.json", "respkv.commands.documents")),
    "search": ["respkv.search"],
    "link": ["respkv.transport"],
    "log": ["respkv.storage"],
    **dict.fromkeys(("dump", "rdb"), ("respkv.datatypes", "respkv.resp")),
}
"""Where coverage counts, if not in all of respkv. Instrumenting all of it takes ten seconds."""
_PROGRESS = re.compile(r"^#(\d+)\s+\w+\s+cov: (\d+)", re.MULTILINE)


def load_targets() -> dict[str, Target]:
    """Import the targets. That must not happen earlier, because atheris instruments modules while they are imported."""
    targets: dict[str, Target] = importlib.import_module("tools.fuzzing.targets").TARGETS
    return targets


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("targets", nargs="*", metavar="TARGET", help="see docs/internals/testing.md (default: all)")
    parser.add_argument("--seconds", type=int, default=90, help="for each target (default: %(default)s)")
    parser.add_argument(
        "--input-seconds", type=int, default=20, help="an input that takes longer fails (default: %(default)s)"
    )
    parser.add_argument(
        "--memory-mb", type=int, default=1024, help="an input fails if the process needs more (default: %(default)s)"
    )
    parser.add_argument(
        "--dir", type=Path, default=ROOT / "build" / "fuzz", help="for corpora, logs and failures (default: build/fuzz)"
    )
    parser.add_argument(
        "--blind", action="store_true", help="damage the seeds without watching coverage: several times as many inputs"
    )
    parser.add_argument("--replay", type=Path, metavar="FILE", help="run this input only; that needs no atheris")
    parser.add_argument("--child", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if min(options.seconds, options.input_seconds, options.memory_mb) < 1:
        parser.error("--seconds, --input-seconds and --memory-mb must be at least 1")
    return options


def fuzz(name: str, options: argparse.Namespace) -> None:
    """Run libFuzzer, which ends this process. An exception does not end it: the first input for each place is kept."""
    atheris = importlib.import_module("atheris")
    # libFuzzer does not run unless something is instrumented.
    watched = ["tools.fuzzing.targets"] if options.blind else _WATCHED.get(name, ["respkv"])
    with atheris.instrument_imports(include=watched, exclude=["respkv.simulation"]):
        target = load_targets()[name]
    folder: Path = options.dir / name
    for seed in target.seeds():
        (folder / "corpus" / hashlib.sha1(seed, usedforsecurity=False).hexdigest()).write_bytes(seed)
    places: set[str] = set()
    inputs = target.inputs(random.Random())

    def run(data: bytes) -> None:
        try:
            target.accepts(data)
        except Exception as error:
            # The message may be a traceback that a node has logged.
            place = re.findall(r'File ".*", line \d+', "".join(traceback.format_exception(error.__cause__ or error)))[
                -1
            ]
            if place not in places:
                places.add(place)
                traceback.print_exc()
                (folder / "failures" / hashlib.sha1(data, usedforsecurity=False).hexdigest()).write_bytes(data)

    def mutate(data: bytes, size_max: int, seed: int) -> bytes:
        if options.blind:
            return next(inputs)[:size_max]
        rng = random.Random(seed)
        if target.is_structured or rng.randrange(2):
            changed = target.damage(data, rng)
            return changed if len(changed) <= size_max else data
        # Unlike `damage`, libFuzzer knows with which values the parser has compared the input.
        return bytes(atheris.Mutate(data, min(size_max, 2 * len(data) + 100)))

    # libFuzzer watches resident memory. This limit also catches what is reserved for a length, and never touched.
    reserved = (options.memory_mb + _LIBRARIES_MB) << 20
    resource.setrlimit(resource.RLIMIT_AS, (reserved, reserved))
    flags = {
        "max_total_time": options.seconds,
        "timeout": options.input_seconds,
        "rss_limit_mb": options.memory_mb,
        "max_len": INPUT_BYTES_MAX,
        "mutate_depth": 2 if target.is_structured else 5,
        "entropic_scale_per_exec_time": 1,
        "report_slow_units": options.input_seconds,
        "artifact_prefix": f"{folder / 'failures'}/",
    }
    atheris.Setup(
        [sys.argv[0], str(folder / "corpus"), *[f"-{flag}={value}" for flag, value in flags.items()]],
        run,
        custom_mutator=mutate,
    )
    atheris.Fuzz()


def campaign(name: str, options: argparse.Namespace) -> bool:
    """Run one target in a process of its own, and print a row of the table. Returns whether nothing has failed."""
    folder: Path = options.dir.resolve() / name
    for part in ("corpus", "failures"):
        (folder / part).mkdir(parents=True, exist_ok=True)
    earlier = {path: path.stat().st_mtime_ns for path in (folder / "failures").iterdir()}
    limits = [
        f"--seconds={options.seconds}",
        f"--input-seconds={options.input_seconds}",
        f"--memory-mb={options.memory_mb}",
    ]
    with (folder / "log").open("wb") as log:
        command = [
            sys.executable,
            __file__,
            name,
            "--child",
            f"--dir={folder.parent}",
            *limits,
            *["--blind"] * options.blind,
        ]
        code = subprocess.run(command, stdout=log, stderr=log, check=False).returncode
    progress = _PROGRESS.findall((folder / "log").read_text(errors="replace")) or [("0", "0")]
    failures = [
        path for path in sorted((folder / "failures").iterdir()) if earlier.get(path) != path.stat().st_mtime_ns
    ]
    count, edges = map(int, progress[-1])
    print(f"| {name} | {count:,} | {'-' if options.blind else f'{edges:,}'} | {len(failures)} |", flush=True)
    for path in failures:
        print(f"python tools/fuzz.py {name} --replay {path}", file=sys.stderr)
    if code:
        print(f"the campaign has ended early, see {folder / 'log'}", file=sys.stderr)
    return not (code or failures)


def main() -> int | str:
    options = parse_arguments()
    if options.child:
        fuzz(options.targets[0], options)
    targets = load_targets()
    if unknown := set(options.targets) - targets.keys():
        return f"there is no target {min(unknown)}, only {', '.join(targets)}"
    if options.replay:
        if len(options.targets) != 1 or not options.replay.is_file():
            return "--replay needs one target, and a file that exists"
        print(
            "accepted"
            if targets[options.targets[0]].accepts(options.replay.read_bytes())
            else "refused with a clear error"
        )
        return 0
    if importlib.util.find_spec("atheris") is None:
        return NO_ATHERIS
    print("| target | inputs | edges covered | failures |\n|---|---|---|---|", flush=True)
    results = [campaign(name, options) for name in options.targets or targets]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
