"""Play the transcripts in `transcripts/`. The docstring of `lab` explains them.

After an intended change of behaviour, `python -m tests.coordinator.test_transcripts` writes what happens now into the
files.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.coordinator.lab import play

FILES = sorted((Path(__file__).parent / "transcripts").glob("*.txt"))


def read(path: Path) -> list[str]:
    """Return the transcripts of a file. Each begins with its title."""
    return re.split(r"\n\n(?=# )", path.read_text().strip())


@pytest.mark.parametrize(
    "transcript",
    [pytest.param(each, id=f"{path.stem}: {each.splitlines()[0][2:]}") for path in FILES for each in read(path)],
)
def test_transcript(transcript: str) -> None:
    assert play(transcript) == transcript


if __name__ == "__main__":
    for file in FILES:
        file.write_text("\n\n".join(map(play, read(file))) + "\n")
