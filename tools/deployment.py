"""Run the files of conf/ under Docker, systemd and Kubernetes' control plane, and cut the power of nodes.

python tools/deployment.py            # all checks
python tools/deployment.py compose    # some of them

A check is skipped if the machine lacks or refuses something, and says what. Exit code 0: all checks passed; 1: one
failed; 2: wrong arguments; 3: none failed, but one was skipped.
"""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from tools.deployments.checks import FailedError, SkippedError, Workspace
from tools.deployments.compose import check_compose
from tools.deployments.containers import check_containers, check_upgrade
from tools.deployments.image import check_image, check_memory
from tools.deployments.kubernetes import check_kubernetes
from tools.deployments.power import check_power
from tools.deployments.rollouts import check_rollouts
from tools.deployments.systemd import check_template, check_unit

EXIT_FAILED = 1
EXIT_SKIPPED = 3

CHECKS: dict[str, Callable[[Workspace], None]] = {
    "compose": check_compose,
    "image": check_image,
    "memory": check_memory,
    "containers": check_containers,
    "upgrade": check_upgrade,
    "unit": check_unit,
    "template": check_template,
    "kubernetes": check_kubernetes,
    "rollouts": check_rollouts,
    "power": check_power,
}
"""The first line of a function's docstring says what it shows."""


def run_checks(checks: Mapping[str, Callable[[Workspace], None]], workspace: Workspace) -> int:
    """Run each check, print a summary, and return the exit code."""
    summary, codes = [], []
    for name, check in checks.items():
        print(f"{name}: {_claim_of(check)}", flush=True)
        try:
            check(workspace)
        except SkippedError as error:
            summary.append(f"skipped {name}: {error}")
            codes.append(EXIT_SKIPPED)
        except FailedError as error:
            print(f"  FAILED: {error}", flush=True)
            summary.append(f"FAILED  {name}: {str(error).splitlines()[0]}")
            codes.append(EXIT_FAILED)
        else:
            summary.append(f"passed  {name}")
    print("", *summary, sep="\n")
    return min(codes, default=0)


def _claim_of(check: Callable[[Workspace], None]) -> str:
    return (check.__doc__ or "").partition("\n")[0]


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog="checks:\n" + "\n".join(f"  {name:12}{_claim_of(check)}" for name, check in CHECKS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("checks", nargs="*", metavar="CHECK", help="the default is all")
    parser.add_argument("--no-compile", action="store_true", help="leave `respkv compile` out of the image")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.checks if name not in CHECKS]:
        parser.error(f"there is no check {unknown[0]}: choose from {', '.join(CHECKS)}")
    # Clean up after SIGTERM as after Ctrl-C.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="respkv-deployment-") as folder, ExitStack() as at_end:
        workspace = Workspace(Path(folder), at_end, compiles=not arguments.no_compile)
        return run_checks({name: CHECKS[name] for name in arguments.checks or CHECKS}, workspace)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("interrupted")
