"""The arguments and the defaults of the container image. `tools/deployment.py` runs the image itself."""

import pytest

from respkv import __version__
from respkv.cli.image_arguments import IMAGE_VARIABLE, is_program, with_command
from respkv.config.conf_file import configure
from respkv.server import image
from tools.cluster.harness import ROOT


@pytest.mark.parametrize(
    ("given", "meant"),
    [
        ("", "server"),
        ("--requirepass x", "server --requirepass x"),
        ("redis-server --save 1 1", "server --save 1 1"),
        ("/etc/redis.conf --port 1", "server /etc/redis.conf --port 1"),
        ("redis.conf", "server /data/redis.conf"),
        ("redis-server redis.conf", "server /data/redis.conf"),
        ("-v", "server -v"),
        ("respkv status", "status"),
        *[(same, same) for same in ("server a.conf", "join node4:6379", "--help", "--version", "backup /b.rdb")],
    ],
)
def test_the_arguments_of_the_redis_image_work(given, meant):
    assert with_command(given.split(), volume="/data") == meant.split()


def test_only_some_words_name_other_programs():
    assert list(filter(is_program, ["redis-cli", "/bin/sh", "join", "/bin/no.conf"])) == ["redis-cli", "/bin/sh"]


def settings_for(arguments):
    start = configure(arguments.split(), read=lambda _: [])
    image.apply_defaults(start.settings, given=start.given, volume="/volume")
    return start.settings


@pytest.mark.parametrize(
    ("given", "used"),
    [("", "/volume"), ("./", "/volume"), ("new", "/volume/new"), ("usr/mounted", "usr/mounted"), ("/new", "/new")],
)
def test_data_goes_to_the_volume_unless_its_place_is_mounted(given, used, monkeypatch):
    monkeypatch.chdir("/")
    assert settings_for(f"--dir {given}" if given else "").dir == used


def test_so_does_the_log_file(monkeypatch):
    monkeypatch.chdir("/")
    assert [settings_for(f"--logfile {name}").logfile for name in ("a.log", "/a.log")] == ["/volume/a.log", "/a.log"]


def test_clients_reach_all_addresses_but_nodes_are_told_what_they_were_told_before():
    settings = settings_for("--cluster-nodes 127.0.0.1:7001-7003 --port 7001")
    assert settings.bind == image.ALL_ADDRESSES
    assert settings.announced_address(port=7001, cluster_port=17001) in settings.founders()
    assert settings_for("--bind 127.0.0.2").bind == ("127.0.0.2",)


def test_the_dockerfile_agrees_with_the_code():
    text = (ROOT / "conf" / "Dockerfile").read_text()
    for words in f"{IMAGE_VARIABLE}=/data", f"--uid {image.USER} ", f"version={__version__} ", str(image.HEALTH_FILE):
        assert words in text
