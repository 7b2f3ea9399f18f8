"""The files of conf/ that are installed with respkv. It imports no library, because the build of a wheel uses it.

`conf_files` finds them inside an installed package, or beside it in a checkout.

Rule 1: The files are listed one by one, because operators keep their secrets in that folder too.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from respkv.compilation import PACKAGE

PURPOSES: Final = {
    "respkv.conf": "every directive, with its default and its meaning",
    "respkv.service": "a unit for systemd",
    "respkv@.service": "a template for systemd, for several nodes on a machine",
    "Dockerfile": "builds the image from the sources",
    "compose.yaml": "three nodes for Docker Compose",
    "kubernetes.yaml": "three nodes for Kubernetes",
    "helm": "the Helm chart, a folder",
    "grafana.json": "a dashboard for Grafana",
    "alerts.yml": "alerting rules for Prometheus",
}
_OF_THE_CHART: Final = ("Chart.yaml", "values.yaml", "values.schema.json", "directives.txt", "templates/*")


def conf_files() -> dict[str, Path]:
    """Return each file by its path below conf/. That folder is inside an installed package, or else beside it."""
    folder = PACKAGE / "conf" if (PACKAGE / "conf").is_dir() else PACKAGE.parent / "conf"
    patterns = [*(PURPOSES.keys() - {"helm"}), *(f"helm/{each}" for each in _OF_THE_CHART)]
    paths = sorted(path for pattern in patterns for path in folder.glob(pattern))
    return {path.relative_to(folder).as_posix(): path for path in paths}
