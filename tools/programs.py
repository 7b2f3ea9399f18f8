"""Find and install the programs that tests need.

`python -m tools.programs` installs `FROM_CONDA_FORGE` into `.programs`, with micromamba, `NPM_PACKAGES` with npm,
and `ENVIRONMENTS` with uv. With `--debian`, which is for CI, it first installs `PACKAGES` into the system. It exits
with 1 if one of these programs stays missing. `--etcd` and `--kvrocks` install only that server, for a benchmark.
`--pin` writes the files of `PINS` again, after a change of pyproject.toml or `ENVIRONMENTS`. `--renew` moves the lock
of respkv's own dependencies to their newest versions.
"""

from __future__ import annotations

import argparse
import functools
import os
import shutil
import subprocess
import sys
import tempfile
import venv
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tools.environment import LOCK, PINS_BY_KIND, ROOT, UV, read_project, requirements_of

PACKAGES = {
    "redis-cli": "redis",
    "redis-benchmark": "redis",
    "redis-server": "redis",
    "iptables": "iptables",
    "ip": "iproute2",
    "unshare": "util-linux",
    "openssl": "openssl",
    "git": "git",
    "gcc": "build-essential",
    "chromium": "chromium",
    "node": "nodejs",
    "npm": "npm",
    "go": "golang-go",
    "php": "php-cli",
    "ruby": "ruby",
    "redigo": "golang-github-gomodule-redigo-dev",
    "redigo-sentinel": "golang-github-fzambia-sentinel-dev",
    "redisc": "golang-github-mna-redisc-dev",
    "phpredis": "php-redis",
    "predis": "php-predis",
    "redis-rb": "ruby-redis",
}
"""The Debian package of each program or library."""
LIBRARIES = {"redigo", "redigo-sentinel", "redisc", "phpredis", "predis", "redis-rb"}
"""Those of `PACKAGES` that put nothing on PATH."""
GO_OFFLINE = {"GO111MODULE": "off", "GOPROXY": "off", "GOTOOLCHAIN": "local"}
"""With these variables, Go builds from the sources in GOPATH and downloads nothing."""
SERVERS = {
    "redis-7.2": ("redis-server", "7.2"),
    "redis-8": ("redis-server", "8"),
    "valkey-9": ("valkey-server", "9"),
    "seaweedfs": ("seaweedfs", "4"),
}
"""Servers that Debian lacks, or has in older versions: the name of the package in conda-forge, and the version."""
FOR_THE_CHART = {"helm": ("kubernetes-helm", "4"), "bubblewrap": ("bubblewrap", "0")}
"""Like `SERVERS`. The one renders the Helm chart, and the other gives real nodes the files of its pods."""
FROM_CONDA_FORGE = SERVERS | FOR_THE_CHART
PROGRAM_OF_PACKAGE = {"seaweedfs": "weed", "kubernetes-helm": "helm", "bubblewrap": "bwrap"}
"""The other programs have the names of their packages."""
FOR_BENCHMARKS = {"etcd": ("etcd", "3"), "kvrocks": ("kvrocks", "2")}
"""Like `SERVERS`, but no test needs them. A program on PATH is preferred, so that any release can be measured."""
SERVERS_FOLDER = ROOT / ".programs"
"""It is not on PATH, where Debian's redis-server is. Each server has its own folder, as all have a redis-server."""
NPM_PACKAGES = {
    "bullmq": "6",
    "ioredis": "6",
    "redis": "6",
    "socket.io": "4",
    "socket.io-client": "4",
    "@socket.io/redis-adapter": "8",
    "@socket.io/redis-streams-adapter": "0.3",
    "redis4": "npm:redis@4.7.1",
    "redis5": "npm:redis@5.12.5",
    "redis-om": "0.4.7",
    "@langchain/core": "1.5.7",
    "@langchain/redis": "1.1.2",
    "@langchain/langgraph-checkpoint": "1.2.3",
    "@langchain/langgraph-checkpoint-redis": "1.0.11",
}
"""Libraries for Node.js, and their versions. With `npm:`, a package is installed under another name."""
NODE_MODULES = SERVERS_FOLDER / "npm" / "node_modules"
ENVIRONMENTS = {
    "search-libraries": (
        "redis==8.2.1",
        "redisvl==0.30.0",
        "redis-om==1.2.0",
        "langchain-redis==0.2.6",
        "langgraph==1.3.7",
        "langgraph-checkpoint-redis==0.5.2",
        "litellm==1.117.1",
    ),
    # These two need older releases of redisvl: mem0 calls a method that 0.28 has removed, and LlamaIndex asks for 0.4.
    "mem0": ("mem0ai==2.2.1", "redis==8.2.1", "redisvl==0.27.2"),
    "llama-index": (
        "llama-index-core==0.14.26",
        "llama-index-vector-stores-redis==0.9.0",
    ),
}
"""Virtual environments, and their requirements. These libraries are large, and conflict, so they are not in `.venv`."""
PINS = LOCK.parent
"""It has a file for respkv and for each environment, with the version of every package, so no release can break CI."""
LARGE_CLIENTS = {name: SERVERS_FOLDER / name for name in ("go-redis", "jedis")}
"""Their folders. Only `python -m tools.large_clients` installs them, so even CI skips their tests."""
POLICY = Path("/usr/sbin/policy-rc.d")


def missing() -> list[str]:
    """Return the ones of `PACKAGES` that are not installed."""
    return [program for program in PACKAGES if find(program) is None]


def find(program: str) -> str | None:
    """Return the path of one of the programs and libraries above, or of any program on PATH."""
    if program in LIBRARIES:
        # Unlike the documentation, this file is also kept in slim images.
        checksums = Path(f"/var/lib/dpkg/info/{PACKAGES[program]}.md5sums")
        return str(checksums) if checksums.exists() else None
    if program in LARGE_CLIENTS:
        return str(LARGE_CLIENTS[program]) if (LARGE_CLIENTS[program] / "complete").exists() else None
    if program in ENVIRONMENTS:
        is_current = _stamp(program).exists() and _stamp(program).read_text() == _requirements(program)
        return shutil.which(SERVERS_FOLDER / program / "bin" / "python") if is_current else None
    if program in NPM_PACKAGES:
        # npm writes this file when all packages are complete.
        is_installed = (NODE_MODULES / ".package-lock.json").exists() and (NODE_MODULES / program).exists()
        return str(NODE_MODULES / program) if is_installed else None
    if program in FOR_BENCHMARKS:
        return shutil.which(program) or shutil.which(SERVERS_FOLDER / program / "bin" / program)
    if program in FROM_CONDA_FORGE:
        package = FROM_CONDA_FORGE[program][0]
        return shutil.which(SERVERS_FOLDER / program / "bin" / PROGRAM_OF_PACKAGE.get(package, package))
    return shutil.which(program)


def _stamp(environment: str) -> Path:
    """Return the file that lists the requirements of an environment, once all of them are installed."""
    return SERVERS_FOLDER / environment / "installed.txt"


def _requirements(environment: str) -> str:
    """If `ENVIRONMENTS` was changed without `--pin`, these conflict, and the installation fails."""
    return "\n".join([*ENVIRONMENTS[environment], (PINS / f"{environment}.txt").read_text()])


def advice(programs: list[str]) -> str:
    """Say how to get these missing programs."""
    steps = []
    own = FROM_CONDA_FORGE | FOR_BENCHMARKS | NPM_PACKAGES | ENVIRONMENTS | LARGE_CLIENTS
    if packages := sorted({PACKAGES.get(program, program) for program in programs if program not in own}):
        steps.append(f"install Debian's {', '.join(packages)}")
    if any(program in FROM_CONDA_FORGE for program in programs):
        steps.append("run `.venv/bin/python -m tools.programs`, which needs micromamba")
    elif any(program in NPM_PACKAGES for program in programs):
        steps.append("run `.venv/bin/python -m tools.programs`, which needs npm")
    elif any(program in ENVIRONMENTS for program in programs):
        steps.append("run `.venv/bin/python -m tools.programs`")
    if any(program in LARGE_CLIENTS for program in programs):
        steps.append("run `.venv/bin/python -m tools.large_clients`")
    if "kvrocks" in programs:
        steps.append("run `.venv/bin/python -m tools.programs --kvrocks`")
    if "etcd" in programs:
        steps.append("install Debian's etcd-server, or run `.venv/bin/python -m tools.programs --etcd`")
    return f"{', '.join(programs)} missing: {' and '.join(steps)}"


@functools.cache
def redis_version() -> str:
    """Return the version of redis-server, like 7.2."""
    told = subprocess.run(["redis-server", "--version"], capture_output=True, text=True, check=True).stdout
    return told.partition("v=")[2][:3]


def can_install() -> bool:
    """Return whether this process may install Debian packages."""
    return os.geteuid() == 0 and Path("/etc/debian_version").exists() and shutil.which("apt-get") is not None


@contextmanager
def services_kept_down() -> Iterator[None]:
    """Prevent packages from starting their services: port 6379 may be in use."""
    before = POLICY.read_bytes() if POLICY.exists() else None
    POLICY.write_text("#!/bin/sh\nexit 101\n")
    POLICY.chmod(0o755)
    try:
        yield
    finally:
        if before is None:
            POLICY.unlink()
        else:
            POLICY.write_bytes(before)


def apt_get(*arguments: str) -> None:
    """Run apt-get, and show its output if it fails."""
    environment = os.environ | {"DEBIAN_FRONTEND": "noninteractive"}
    done = subprocess.run(
        ["apt-get", "-q", *arguments],
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode != 0:
        print(done.stdout[-2000:], done.stderr[-2000:], sep="\n")


def provide_packages() -> None:
    """Install the missing ones of `PACKAGES`, if this process may."""
    if (absent := missing()) and can_install():
        packages = sorted({PACKAGES[program] for program in absent})
        print(f"{', '.join(absent)} missing: installing Debian's {', '.join(packages)}", flush=True)
        apt_get("update")
        with services_kept_down():
            apt_get("install", "-y", "--no-install-recommends", *packages)
    if absent := missing():
        print(advice(absent))


def provide_servers(servers: dict[str, tuple[str, str]]) -> None:
    """Install the missing ones of `FROM_CONDA_FORGE` or `FOR_BENCHMARKS`, or print why that is impossible."""
    for name, (package, version) in servers.items():
        if find(name):
            continue
        if not shutil.which("micromamba"):
            print(f"{name} missing: it is installed with micromamba, which is not on PATH")
            continue
        print(f"{name} missing: installing conda-forge's {package} {version}", flush=True)
        # An interrupted installation may have left the folder.
        shutil.rmtree(SERVERS_FOLDER / name, ignore_errors=True)
        options = [
            "--yes",
            "--quiet",
            "--prefix",
            str(SERVERS_FOLDER / name),
            "--override-channels",
            "--channel",
            "conda-forge",
        ]
        subprocess.run(
            ["micromamba", "create", *options, f"{package}={version}"], stdin=subprocess.DEVNULL, check=False
        )


def provide_npm_packages() -> None:
    """Install `NPM_PACKAGES` if one is missing, or print why that is impossible."""
    if all(map(find, NPM_PACKAGES)):
        return
    if not shutil.which("npm"):
        print(f"{', '.join(NPM_PACKAGES)} missing: they are installed with npm, which is not on PATH")
        return
    packages = [f"{name}@{version}" for name, version in NPM_PACKAGES.items()]
    print(f"installing npm's {', '.join(packages)}", flush=True)
    NODE_MODULES.parent.mkdir(parents=True, exist_ok=True)
    options = ["--loglevel=error", "--no-audit", "--no-fund", "--ignore-scripts", "--prefix", str(NODE_MODULES.parent)]
    subprocess.run(["npm", "install", *options, *packages], stdin=subprocess.DEVNULL, check=False)


def _run_uv(folder: Path, *arguments: str, requirements: str) -> bool:
    """Empty an environment, and run `uv pip` in it with these requirements as its input. Return whether that worked."""
    venv.create(folder, clear=True, symlinks=True)
    python = str(folder / "bin" / "python")
    pip = [sys.executable, "-m", "pip", "--python", python, "install", "--quiet", "--disable-pip-version-check", UV]
    # uv ignores the settings of pip, and by default the certificates of the system, which a mirror of PyPI may need.
    uv = [str(folder / "bin" / "uv"), "pip", *arguments, "--quiet", "--no-cache", "--system-certs", "--python", python]
    return (
        subprocess.run(pip, stdin=subprocess.DEVNULL, check=False).returncode == 0
        and subprocess.run(uv, input=requirements, text=True, check=False).returncode == 0
    )


def provide_environments() -> None:
    """Create the ones of `ENVIRONMENTS` that are missing or have other requirements."""
    for name, libraries in ENVIRONMENTS.items():
        if not find(name):
            print(f"{name} missing: installing PyPI's {', '.join(libraries)}", flush=True)
            if _run_uv(SERVERS_FOLDER / name, "install", "--requirements", "-", requirements=_requirements(name)):
                _stamp(name).write_text(_requirements(name))


def _pin(path: Path, requirements: Iterable[str], *options: str) -> bool:
    """Write a file of `PINS`, for all platforms. By default, versions that still fit are kept."""
    python = (ROOT / ".python-version").read_text().strip()
    command = ("compile", "-", "--universal", "--python-version", python, "--no-header", "--no-annotate", *options)
    with tempfile.TemporaryDirectory() as folder:
        return _run_uv(Path(folder), *command, "--output-file", str(path), requirements="\n".join(requirements))


def pin_respkv(*options: str) -> bool:
    """Write the lock and its parts."""
    for kind, path in reversed(PINS_BY_KIND.items()):
        own = options if path == LOCK else ("--constraints", LOCK.as_uri())
        wanted = requirements_of(read_project(), kind)
        if not _pin(path, wanted, "--only-binary", ":all:", "--fork-strategy", "fewest", *own):
            return False
    return True


def pin_environments() -> bool:
    return all(_pin(PINS / f"{name}.txt", libraries) for name, libraries in ENVIRONMENTS.items())


def main() -> int:
    parser = argparse.ArgumentParser(description="Install the programs that tests need.")
    parser.add_argument("--debian", action="store_true", help="also install Debian packages, which needs root")
    parser.add_argument("--etcd", action="store_true", help="install only etcd, for tools/benchmark.py --linearizable")
    parser.add_argument("--kvrocks", action="store_true", help="install only Kvrocks, for tools/benchmark.py --size")
    parser.add_argument("--pin", action="store_true", help="write tools/pins again, after a change of the libraries")
    parser.add_argument("--renew", action="store_true", help="lock the newest versions of respkv's dependencies")
    arguments = parser.parse_args()
    if arguments.renew:
        return 0 if pin_respkv("--upgrade") else 1
    if arguments.pin:
        return 0 if pin_respkv() and pin_environments() else 1
    if peers := {name: package for name, package in FOR_BENCHMARKS.items() if getattr(arguments, name)}:
        provide_servers(peers)
        return 0 if all(map(find, peers)) else 1
    wanted = [*FROM_CONDA_FORGE, *NPM_PACKAGES, *ENVIRONMENTS]
    if arguments.debian:
        provide_packages()
        wanted += PACKAGES
    provide_servers(FROM_CONDA_FORGE)
    provide_npm_packages()
    provide_environments()
    return 0 if all(map(find, wanted)) else 1


if __name__ == "__main__":
    sys.exit(main())
