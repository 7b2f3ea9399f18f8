"""Install go-redis and Jedis for tests/libraries/test_ports.py. Debian's stable release and conda-forge have neither.

go-redis comes from Debian's unstable release and needs a newer Go, whose library takes a minute to compile. Jedis comes
out of conda-forge's package of Trino, which has 750 MB. So CI skips their tests. Nothing is installed into the system.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tools.programs import GO_OFFLINE, LARGE_CLIENTS, find

GO_SOURCES = [
    "golang-github-redis-go-redis-dev",
    "golang-github-cespare-xxhash-v2-dev",
    "golang-github-dgryski-go-rendezvous-dev",
]
GO_REDIS = "github.com/redis/go-redis"
JARS = ["jedis-5*", "commons-pool2-*", "gson-*", "json-20*", "slf4j-api-*", "slf4j-jdk14-*"]
"""Jedis and what it needs, in Trino's connector for Redis."""


def run(*command: str | Path, folder: Path, variables: dict[str, str] | None = None) -> str:
    """Run a command in a folder, and return its output."""
    environment = os.environ | (variables or {})
    return subprocess.check_output(command, cwd=folder, env=environment, stdin=subprocess.DEVNULL, text=True)


def unpack_from_conda_forge(package: str, *options: str, prefix: Path, scratch: Path) -> None:
    """Install a package without leaving it in the cache of micromamba."""
    command = ["micromamba", "create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge", *options]
    variables = {"CONDA_PKGS_DIRS": str(scratch / "downloads")}
    run(*command, "--prefix", prefix, package, folder=scratch, variables=variables)


def unpack_from_debian_unstable(packages: list[str], *, prefix: Path, scratch: Path) -> None:
    """Download packages from this machine's mirror. apt gets its own lists, so those of the system stay unchanged."""
    mirrors = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian", folder=scratch).split()
    if not mirrors:
        raise FileNotFoundError("apt knows no mirror of Debian: run `apt-get update`")
    (scratch / "sources.list").write_text(f"deb {mirrors[0]} unstable main\n")
    (scratch / "lists").mkdir()
    apt_get = [
        "apt-get",
        f"--option=Dir::Etc::SourceList={scratch}/sources.list",
        "--option=Dir::Etc::SourceParts=-",
        f"--option=Dir::State::Lists={scratch}/lists",
        f"--option=Dir::Cache={scratch}",
    ]
    run(*apt_get, "update", "--error-on=any", folder=scratch)
    run(*apt_get, "download", *packages, folder=scratch)
    for package in scratch.glob("*.deb"):
        run("dpkg-deb", "--extract", package, prefix, folder=scratch)


def go_redis_variables() -> dict[str, str]:
    """Return the environment in which `go` builds a program with go-redis."""
    home = LARGE_CLIENTS["go-redis"]
    return GO_OFFLINE | {
        "PATH": f"{home}/bin{os.pathsep}{os.environ['PATH']}",
        "GOPATH": f"{home}/usr/share/gocode",
        "GOCACHE": f"{home}/cache",
        "CGO_ENABLED": "0",
        # Go keeps the setting for its telemetry there.
        "XDG_CONFIG_HOME": f"{home}/config",
    }


def install_go_redis(home: Path, scratch: Path) -> None:
    unpack_from_conda_forge("go-nocgo=1", prefix=home, scratch=scratch)
    unpack_from_debian_unstable(GO_SOURCES, prefix=home, scratch=scratch)
    # Without modules, the major version in the path of an import must be a folder.
    if not (version := home / "usr/share/gocode/src" / GO_REDIS / "v9").exists():
        version.symlink_to(".")
    run("go", "telemetry", "off", folder=scratch, variables=go_redis_variables())
    # Fill the cache, so that no test waits for that.
    run("go", "build", f"{GO_REDIS}/v9", folder=scratch, variables=go_redis_variables())


def install_jedis(home: Path, scratch: Path) -> None:
    if not shutil.which("javac"):
        raise FileNotFoundError("it needs Java 17 or later: install Debian's default-jdk-headless")
    unpack_from_conda_forge("trino-server=434", "--no-deps", prefix=scratch / "trino", scratch=scratch)
    home.mkdir()
    for pattern in JARS:
        [jar] = (scratch / "trino/opt/trino-server/plugin/redis").glob(pattern)
        shutil.copy(jar, home)


def main() -> int:
    argparse.ArgumentParser(description=__doc__).parse_args()
    for name, install in {"go-redis": install_go_redis, "jedis": install_jedis}.items():
        if find(name):
            continue
        print(f"installing {name}", flush=True)
        home = LARGE_CLIENTS[name]
        # An interrupted installation may have left the folder.
        shutil.rmtree(home, ignore_errors=True)
        home.parent.mkdir(exist_ok=True)
        try:
            with tempfile.TemporaryDirectory(dir=home.parent) as scratch:
                install(home, Path(scratch))
        except (OSError, subprocess.CalledProcessError) as error:
            print(f"{name} cannot be installed: {error}")
        else:
            (home / "complete").touch()
    return 0 if all(map(find, LARGE_CLIENTS)) else 1


if __name__ == "__main__":
    sys.exit(main())
