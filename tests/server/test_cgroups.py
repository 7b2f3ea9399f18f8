"""The memory limit of a process, from files as Linux shows them, and what a node derives from it."""

import pytest

from respkv.config.memory import cgroup_problem, derive_limit, resident_bytes_max_of
from respkv.config.settings import Settings
from respkv.server.cgroups import memory_limit_bytes

V1, V2 = "cgroup cgroup rw,memory", "cgroup2 cgroup2 rw,nsdelegate"
UNIT = "system.slice/respkv.service"
CASES = {
    "Docker with v2": ("0::/", "/", V2, {"memory.max": 300, "memory.high": "max"}, 300),
    "Docker with v1": ("4:memory:/docker/1f\n0::/", "/docker/1f", V1, {"memory.limit_in_bytes": 300}, 300),
    "MemoryMax": (f"0::/{UNIT}", "/", V2, {f"{UNIT}/memory.max": 300, "other.slice/memory.max": 1}, 300),
    "MemoryHigh": (f"0::/{UNIT}", "/", V2, {f"{UNIT}/memory.max": 300, f"{UNIT}/memory.high": 200}, 200),
    "a slice": (f"0::/{UNIT}", "/", V2, {f"{UNIT}/memory.max": "max", "system.slice/memory.max": 300}, 300),
    "systemd with v1": (f"3:cpu,memory:/{UNIT}", "/", V1, {f"{UNIT}/memory.limit_in_bytes": 300}, 300),
    "no limit": ("0::/", "/", V2, {"memory.max": "max"}, 0),
    "no controller": ("0::/", "/", V2, {}, 0),
    "garbage": ("nothing", "/", V2, {"memory.max": 300}, 0),
}


@pytest.mark.parametrize(("groups", "root", "source", "files", "limit"), CASES.values(), ids=CASES)
def test_the_lowest_limit_is_found(tmp_path, groups, root, source, files, limit):
    (tmp_path / "cgroup").write_text(f"{groups}\n")
    mounts = "1 0 8:1 / / rw - ext4 /dev/sda1 rw", rf"2 1 0:27 {root} {tmp_path}/the\040mount rw shared:9 - {source}"
    (tmp_path / "mountinfo").write_text("\n".join(mounts))
    for name, content in files.items():
        (tmp_path / "the mount" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "the mount" / name).write_text(f"{content}\n")
    assert memory_limit_bytes(tmp_path) == limit


def test_a_system_without_the_files_has_no_limit(tmp_path):
    assert memory_limit_bytes(tmp_path) == 0


@pytest.mark.parametrize("limit_mb", [256, 400, 2048, 65536])
def test_the_bound_of_a_derived_limit_fits_and_a_larger_maxmemory_is_named(limit_mb):
    settings = Settings()
    derive_limit(settings, cgroup_bytes=limit_mb << 20)
    assert 0.85 * limit_mb < resident_bytes_max_of(settings, 0) >> 20 <= 0.9 * limit_mb
    assert cgroup_problem(settings, 0) == ""
    settings.maxmemory = limit_mb << 20
    assert cgroup_problem(settings, 0).endswith(f"lower maxmemory to {settings.derived_maxmemory >> 20}mb")
