"""SeaweedFS on loopback, as the S3 of an archive."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tools.cluster.harness import HOST, free_ports, wait_until
from tools.programs import advice, find

BUCKET = "backups"
KEY_ID, SECRET = "id-of-the-tests", "secret-of-the-tests"
PARTS = ("master", "volume", "filer", "s3")


class S3:
    """One process with all parts of SeaweedFS. It keeps its objects and ports when it is started again."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        ports = free_ports(2 * len(PARTS))
        self._ports = dict(zip([f"{part}.port{kind}" for part in PARTS for kind in ("", ".grpc")], ports, strict=True))
        self.process: subprocess.Popen[bytes] | None = None
        self.environment = {
            "AWS_ENDPOINT_URL": f"http://{HOST}:{self._ports['s3.port']}",
            "AWS_ACCESS_KEY_ID": KEY_ID,
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "NO_PROXY": HOST,
        }

    def start(self) -> None:
        """Return once an object can be stored."""
        program, folder = find("seaweedfs"), self._folder
        assert program, advice(["seaweedfs"])
        folder.mkdir(parents=True, exist_ok=True)
        user = {"name": "tests", "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET}], "actions": ["Admin"]}
        (folder / "users.json").write_text(json.dumps({"identities": [user]}))
        options = self._ports | {
            "dir": folder,
            "ip": HOST,
            "ip.bind": HOST,
            "master.telemetry": "false",
            "master.volumeSizeLimitMB": 1000,
            "volume.max": 30,
            "volume.minFreeSpace": "200MiB",
            "s3": "true",
            "s3.config": folder / "users.json",
            "s3.port.iceberg": 0,
            "s3.localSocket": "s3.sock",
            "filer.localSocket": "filer.sock",
        }
        command = [program, "server", *(f"-{name}={value}" for name, value in options.items())]
        with (folder / "log").open("ab") as log:
            # Its own folder is its home, so that it finds no configuration of the user.
            environment = {"HOME": str(folder), "TMPDIR": str(folder), "PATH": os.environ["PATH"]}
            self.process = subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log)
        wait_until("S3 stores objects", self._stores, every_s=0.3)

    def _stores(self) -> bool:
        """SeaweedFS makes the bucket when the first object arrives."""
        from obstore.exceptions import BaseError  # noqa: PLC0415 - an extra
        from obstore.store import S3Store  # noqa: PLC0415

        assert self.process is not None
        assert self.process.poll() is None, (self._folder / "log").read_text()[-2000:]
        store = S3Store(
            BUCKET,
            endpoint=self.environment["AWS_ENDPOINT_URL"],
            access_key_id=KEY_ID,
            secret_access_key=SECRET,
            client_options={"allow_http": True},
            retry_config={"max_retries": 0},
        )
        with contextlib.suppress(BaseError):
            return bool(store.put("probe", b"1"))
        return False

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()


@contextlib.contextmanager
def running_s3(folder: Path) -> Iterator[S3]:
    s3 = S3(folder)
    try:
        s3.start()
        yield s3
    finally:
        s3.kill()
