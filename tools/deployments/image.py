"""Builds conf/Dockerfile with buildah, in a storage of its own, and runs programs of the image under chroot.

No registry is asked. Debian's Python, from the package sources of this machine, stands in for the base image. It
comes with systemd, so that the units can run in the same image.
"""

from __future__ import annotations

import os
import platform
import shutil
import ssl
import sys
from pathlib import Path

from respkv.cli.conf_files import conf_files
from tools.deployments.checks import CONF, FailedError, SkippedError, Workspace, attempt, expect, need, probe, run

BASE = "respkv-base"
IMAGE = "respkv"
PACKAGES = "python3,python3-pip,libpython3-dev,python-is-python3,ca-certificates,netbase,systemd,systemd-sysv,dbus"
PATH = "/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin"
COMPILE = " && respkv compile\n"
BUILD_S = 3600
CERTIFICATES = "/etc/ssl/certs/ca-certificates.crt"
"""Debian's bundle, inside the image."""


class Buildah:
    """Its images and containers are in one folder."""

    def __init__(self, folder: Path) -> None:
        self.words = [need("buildah", debian="buildah"), f"--root={folder}/root", f"--runroot={folder}/run"]

    def container(self, image: str = IMAGE) -> str:
        return run(*self.words, "from", "--pull-never", image)

    def inside(self, container: str, *options: str) -> list[str]:
        """Return the words that come before a command in a container."""
        return [*self.words, "run", "--isolation=chroot", *options, container, "--"]

    def remove_containers(self) -> None:
        """This unmounts them, so that the folder can be deleted."""
        attempt(*self.words, "rm", "--all")


def check_image(workspace: Workspace) -> None:
    """conf/Dockerfile builds with buildah."""
    buildah = workspace.once(built_image)
    inside = buildah.inside(buildah.container())
    print(f"  {run(*inside, 'respkv', 'version')}")
    copied = run(*inside, "respkv", "conf", "--to", "/tmp").split()
    expect("it has the files of conf/", copied, [f"/tmp/{name}" for name in conf_files()])
    expect("it has no secret.conf", run(*inside, "find", "/opt", "/usr/local", "-name", "secret.conf"), "")


def built_image(workspace: Workspace) -> Buildah:
    if os.geteuid():
        raise SkippedError("the build of the image needs root")
    folder = workspace.subfolder("image")
    buildah = Buildah(folder)
    workspace.at_end.callback(buildah.remove_containers)
    base = probe("the storage of buildah", *buildah.words, "from", "scratch")
    _bootstrap(Path(probe("to mount a container", *buildah.words, "mount", base)))
    probe("to run a program under chroot", *buildah.inside(base), "/bin/true")
    run(*buildah.words, "config", f"--env=PATH={PATH}", "--env=LANG=C.UTF-8", base)
    run(*buildah.words, "commit", "--rm", base, BASE, within_s=BUILD_S)
    text = (CONF / "Dockerfile").read_text()
    (folder / "Dockerfile").write_text(text if workspace.compiles else without_compiling(text))
    print(f"  building the image {'with' if workspace.compiles else 'WITHOUT'} `respkv compile`", flush=True)
    options = "--isolation=chroot", "--pull-never", "--format=docker", f"--from={BASE}", f"--tag={IMAGE}"
    run(*buildah.words, "bud", *options, f"--file={folder}/Dockerfile", ".", within_s=BUILD_S)
    return buildah


def without_compiling(dockerfile: str) -> str:
    if COMPILE not in dockerfile:
        raise FailedError("conf/Dockerfile has no line that ends with `respkv compile`")
    return dockerfile.replace(COMPILE, "\n")


def _bootstrap(root: Path) -> None:
    """Install Debian's Python into an empty folder, and let its pip use the index and the CAs of this machine."""
    mmdebstrap = need("mmdebstrap", debian="mmdebstrap")
    release = platform.freedesktop_os_release().get("VERSION_CODENAME", "")
    chosen = "--format=deb $(REPO_URI) $(RELEASE) main", "Origin: Debian", "Identifier: Packages", "Component: main"
    sources = sorted(set(run(need("apt-get", debian="apt"), "indextargets", *chosen).splitlines()))
    if not sources:
        raise SkippedError("apt knows no packages of Debian: this needs Debian, after `apt-get update`")
    print(f"  installing Debian {release} as the base image", flush=True)
    options = "--variant=apt", "--mode=root", "--format=directory", f"--include={PACKAGES}"
    probe("to install Debian into a folder", mmdebstrap, *options, release, root, *sources, within_s=BUILD_S)
    # As in the real base image, pip may install for the whole system.
    for marker in root.glob("usr/lib/python3*/EXTERNALLY-MANAGED"):
        marker.unlink()
    if bundle := ssl.get_default_verify_paths().cafile:
        shutil.copyfile(bundle, f"{root}{CERTIFICATES}")
    configured = attempt(sys.executable, "-m", "pip", "config", "get", "global.index-url").stdout.strip()
    index = os.environ.get("PIP_INDEX_URL", configured)
    (root / "etc/pip.conf").write_text(f"[global]\ncert = {CERTIFICATES}\n" + (index and f"index-url = {index}\n"))
