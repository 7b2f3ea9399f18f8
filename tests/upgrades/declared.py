"""Prints what a release declares in its code: flags, environment variables, routes, and rare JSON fields.

`offers` runs this file as a program with the package of any release, so it may rely only on what that release has.
"""

from __future__ import annotations

import importlib
import sys

import msgspec
import typer

from respkv.cli.app import run_app

REPORTS = {"Status": "RESPKV STATUS", "Whereabouts": "RESPKV KEY", "Plan": "RESPKV PLAN"}


def command_line():
    apps = []
    typer.Typer.__call__ = lambda app, **_: apps.append(app) or 0
    run_app(["--help"])
    top = typer.main.get_command(apps[0])
    for name, command in {"respkv": top, **{f"respkv {name}": each for name, each in top.commands.items()}}.items():
        yield f"program {name}"
        for parameter in command.params:
            yield from (
                f"flag {name} {flag}" for flag in (*parameter.opts, *parameter.secondary_opts) if flag.startswith("-")
            )
            if parameter.envvar:
                yield f"variable {parameter.envvar}"


def fields_of(kind, prefix):
    for field in getattr(kind, "fields", ()):
        yield prefix + field.encode_name
        yield from fields_of(field.type, f"{prefix}{field.encode_name}.")
    for inner in (*getattr(kind, "types", ()), *([kind.item_type] if hasattr(kind, "item_type") else [])):
        yield from fields_of(inner, prefix)


def reports_and_routes():
    try:
        reports = importlib.import_module("respkv.commands.cluster.reports")
    except ModuleNotFoundError:
        # Its place in earlier releases.
        reports = importlib.import_module("respkv.commands.reports")
    web = importlib.import_module("respkv.cli.console.web")
    for name, title in REPORTS.items():
        yield from fields_of(msgspec.inspect.type_info(getattr(reports, name)), f"json {title} ")
    for route in web.Console(None, "").app().routes:
        if route.path == "/" or route.path not in web.FILES:
            yield from (f"route {method} {route.path}" for method in route.methods - {"HEAD"})


if __name__ == "__main__":
    found = list(command_line())
    if "program respkv console" in found:
        found += reports_and_routes()
    sys.stdout.write("\n".join(found))
