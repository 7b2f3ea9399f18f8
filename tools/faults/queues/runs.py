"""The job of the Python libraries. It imports little, because rq imports it again for each job."""

from __future__ import annotations

from pathlib import Path


def double(library: str, number: int) -> int:
    """Log the run in the working directory, and return a result that the producer can check."""
    with Path(f"{library}.runs").open("a") as log:
        log.write(f"{number}\n")
    return 2 * number
