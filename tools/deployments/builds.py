"""Builds conf/Dockerfile of this checkout, or of the last release, without a registry.

Debian with conda-forge's Python stands in for the base image, in the version that each release names. The engine has no
route out, so the packages and wheels that a build installs lie inside that image. It also has systemd, so that the
units can run in the same image.
"""

from __future__ import annotations

import hashlib
import re
import shutil
import tempfile
import tomllib
from pathlib import Path
from typing import NamedTuple

from tools.deployments.checks import CONF, ROOT, FailedError, Workspace, attempt, need, probe, run
from tools.deployments.engine import PROGRAMS, Engine, debian_source, started_engine

LAST_RELEASE = "dc73aa5e"
RELEASE_FILES = "conf/Dockerfile", "pyproject.toml", "tools/pins/respkv.txt"
PACKAGES = "ca-certificates,netbase,tzdata,systemd,systemd-sysv,dbus"
INSTALLED_BY_BUILDS = "gcc libc6-dev redis-tools"
PATH = "/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin"
COMPILE = " && respkv compile\n"
BUILD_S = 3600
OFFLINE = f"""
cp -a "$ADDED/wheels" "$ADDED/python" "$1/srv"
rm -f "$1"/var/cache/apt/archives/*.deb
APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get -qq install --download-only --no-install-recommends {INSTALLED_BY_BUILDS}
mkdir "$1/srv/debs" && mv "$1"/var/cache/apt/archives/*.deb "$1/srv/debs"
(cd "$1/srv/debs" && dpkg-scanpackages . > Packages)
echo 'deb [trusted=yes] file:/srv/debs ./' > "$1/etc/apt/sources.list"
printf '[global]\\nno-index = true\\nfind-links = /srv/wheels\\n' > "$1/etc/pip.conf"
"""


class Release(NamedTuple):
    """The texts of the files in `RELEASE_FILES`, which say what the base image of a release must have."""

    dockerfile: str
    project: str
    pins: str

    @property
    def python(self) -> str:
        return str(re.findall(r"(?m)^FROM python:([\d.]+)-slim", self.dockerfile)[0])


def base_name() -> str:
    return str(re.findall(r"(?m)^FROM (\S+)", (CONF / "Dockerfile").read_text())[0])


def engine_with_base(workspace: Workspace) -> Engine:
    engine, releases = workspace.once(started_engine), [Release(*((ROOT / path).read_text() for path in RELEASE_FILES))]
    shown = [attempt("git", "show", f"{LAST_RELEASE}:{path}") for path in RELEASE_FILES]
    if not any(each.returncode for each in shown):
        releases.append(Release(*(each.stdout for each in shown)))
    contents = [(each.python, each.pins) for each in releases], PACKAGES, OFFLINE
    digest = hashlib.sha256(repr(contents).encode()).hexdigest()[:12]
    if not (archive := PROGRAMS / f"base-{digest}.tar").exists():
        for outdated in PROGRAMS.glob("base-*"):
            outdated.unlink()
        _bootstrap(archive, releases)
    engine.shell(f"docker import -c 'ENV PATH={PATH}' -c 'ENV LANG=C.UTF-8' {archive} debian", within_s=BUILD_S)
    for python in {each.python for each in releases}:
        dockerfile = f"FROM debian\nRUN /srv/python/{python}/bin/python3 -m venv /usr/local"
        engine.shell(f"echo '{dockerfile}' | docker build -t python:{python}-slim -", within_s=BUILD_S)
    return engine


def _download(folder: Path, release: Release) -> None:
    """Add the Python of a release and its wheels to a folder whose contents become /srv."""
    if not (prefix := folder / "python" / release.python).exists():
        places = "--prefix", prefix, "--relocate-prefix", f"/srv/python/{release.python}"
        packages = "--override-channels", "--channel", "conda-forge", f"python={release.python}", "pip"
        probe("conda-forge's Python", "micromamba", "create", "--yes", *places, *packages, within_s=BUILD_S)
    file = tomllib.loads(release.project)
    extras = [
        name for extra in ("compile", "console", "s3") for name in file["project"]["optional-dependencies"][extra]
    ]
    wanted = *file["build-system"]["requires"], *file["project"]["dependencies"], *extras, "setuptools"
    (folder / "pins.txt").write_text(release.pins)
    options = "--dest", folder / "wheels", "-c", folder / "pins.txt"
    run(prefix / "bin" / "python3", "-m", "pip", "download", *options, *wanted, within_s=BUILD_S)


def _bootstrap(archive: Path, releases: list[Release]) -> None:
    mmdebstrap, (mirror, debian) = need("mmdebstrap", debian="mmdebstrap"), debian_source()
    need("dpkg-scanpackages", debian="dpkg-dev")
    print(f"  installing Debian {debian} as the base image", flush=True)
    with tempfile.TemporaryDirectory() as name:
        for release in releases:
            _download(Path(name), release)
        options = "--variant=apt", "--mode=root", f"--include={PACKAGES}", f"--customize-hook=set -e\n{OFFLINE}"
        private = "unshare", "--mount", "--propagation=private", "env", f"ADDED={name}"
        words = *private, mmdebstrap, *options, debian, f"{name}/base.tar", mirror
        probe("to install Debian into a folder", *words, within_s=BUILD_S)
        shutil.move(f"{name}/base.tar", archive)


def without_compiling(dockerfile: str) -> str:
    if COMPILE not in dockerfile:
        raise FailedError("conf/Dockerfile has no line that ends with `respkv compile`")
    return dockerfile.replace(COMPILE, "\n")


def clone(workspace: Workspace) -> Path:
    """Return a copy of this checkout with its uncommitted files, but without those that git ignores."""
    folder = workspace.subfolder("clone")
    listing = "git ls-files -z --cached --others --exclude-standard"
    run("sh", "-c", f"{listing} | tar --null --ignore-failed-read -T - -c | tar -C {folder} -x")
    if not workspace.compiles:
        (folder / "conf" / "Dockerfile").write_text(without_compiling((CONF / "Dockerfile").read_text()))
    return folder


def built_image(workspace: Workspace) -> Engine:
    """The image has the tags `respkv` and `respkv:new`."""
    engine = workspace.once(engine_with_base)
    print(f"  building the image {'with' if workspace.compiles else 'WITHOUT'} `respkv compile`", flush=True)
    build = "docker build -t respkv -t respkv:new -f conf/Dockerfile ."
    engine.shell(build, folder=workspace.once(clone), within_s=BUILD_S)
    return engine


def empty_engine(workspace: Workspace) -> Engine:
    """Return the engine with the image, and without what an earlier check has left."""
    engine = workspace.once(built_image)
    engine.remove_all()
    return engine


def last_release(workspace: Workspace) -> Path:
    """Build the image `respkv:old`, without compiling. Returns a copy of that release."""
    engine, folder = workspace.once(engine_with_base), workspace.subfolder("last-release")
    probe("the history of git", "sh", "-ec", f"git archive {LAST_RELEASE} | tar -C {folder} -x")
    dockerfile = folder / "conf" / "Dockerfile"
    dockerfile.write_text(without_compiling(dockerfile.read_text()))
    print("  building the image of the last release", flush=True)
    engine.shell("docker build -t respkv:old -f conf/Dockerfile .", folder=folder, within_s=BUILD_S)
    return folder
