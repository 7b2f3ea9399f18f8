from __future__ import annotations

from pathlib import Path

import pytest

from respkv.config.settings import Settings
from respkv.errors import ConfigurationError
from respkv.server.main import EXIT_REFUSED, _listen, run_server
from tests.processes.namespaces import needs_namespace, run_in_namespace

ELSEWHERE = "192.0.2.1"
"""An address of no machine (RFC 5737)."""


def missing_addresses(_folder: Path) -> None:
    settings = Settings()
    settings.update({"bind": f"-{ELSEWHERE} 127.0.0.1"})
    (listener,) = _listen(settings, settings.bind, 0)
    with listener:
        assert listener.getsockname()[0] == "127.0.0.1"
    settings.update({"bind": f"-{ELSEWHERE}"})
    with pytest.raises(ConfigurationError, match="none of the addresses"):
        _listen(settings, settings.bind, 0)
    settings.update({"bind": ELSEWHERE})
    with pytest.raises(ConfigurationError, match=f"cannot listen on {ELSEWHERE}:0: Cannot assign requested address$"):
        _listen(settings, settings.bind, 0)


@pytest.mark.slow
@needs_namespace
def test_an_address_with_a_dash_may_be_missing_but_not_all(tmp_path: Path) -> None:
    run_in_namespace(missing_addresses, tmp_path)


def test_a_refused_line_of_the_configuration_stays_text(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "respkv.conf").write_text("port \x1b[2J\n")
    assert run_server([str(tmp_path / "respkv.conf")]) == EXIT_REFUSED
    assert r">>> 'port \x1b[2J'" in capsys.readouterr().err.splitlines()
