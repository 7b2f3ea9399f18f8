"""Runs the command line inside the process of a test."""

from __future__ import annotations

from respkv.cli.app import run_app


def respkv(*arguments: object) -> int:
    """Run a command, and return its exit code."""
    try:
        return run_app([str(argument) for argument in arguments])
    except SystemExit as ended:
        return int(ended.code or 0)
