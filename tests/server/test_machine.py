"""The default name of a machine."""

from __future__ import annotations

from pathlib import Path

from respkv.server.machine import default_machine_name


def test_the_name_follows_the_kernel_and_does_not_reveal_its_id(tmp_path: Path) -> None:
    one, other = tmp_path / "one", tmp_path / "other"
    one.write_text("0123456789abcdef\n")
    other.write_text("fedcba9876543210\n")
    name = default_machine_name(one)
    assert name == default_machine_name(one) != default_machine_name(other)
    assert name not in one.read_text()


def test_without_the_id_of_the_kernel_processes_still_agree(tmp_path: Path) -> None:
    assert default_machine_name(tmp_path / "missing") == default_machine_name(tmp_path) != ""
