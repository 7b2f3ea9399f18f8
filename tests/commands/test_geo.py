"""Random commands on places give the replies of redis-server."""

from __future__ import annotations

import itertools
import random
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.beside_redis import Command, Words, compare, forms, mostly, options, sequences

NAMES = [b"%d" % number for number in range(40)]
key = mostly([b"a", b"a", b"a", b"b", b"none"], b"string")
degrees = st.floats(-86, 86).map(lambda number: f"{number:.6f}".encode())
longitude = (
    mostly([b"13.361389", b"15.087269", b"13.5", b"-179.99", b"179.99", b"0"], b"180", b"-180", b"180.1", b"x", b"nan")
    | degrees
)
latitude = (
    mostly(
        [b"38.115556", b"37.502669", b"38", b"84.9", b"-67", b"0"], b"85.05112878", b"-85.05112878", b"86", b"", b"inf"
    )
    | degrees
)
size = mostly([b"0", b"1", b"100", b"200.5", b"3000", b"9000", b"inf", b"1e300"], b"-1", b"x", b"1e9")
unit = mostly([b"km", b"KM", b"m", b"mi", b"ft"], b"x", b"")
fields = options("", "", "WITHDIST", "withcoord", "WITHHASH WITHDIST WITHCOORD", odd=("x",))
vocabulary: dict[str, Words] = {
    "key": key,
    "name": st.sampled_from(NAMES),
    "names": st.lists(st.sampled_from(NAMES), max_size=3),
    "lon": longitude,
    "lat": latitude,
    "size": size,
    "unit": unit,
    "flags": options("", "", "NX", "xx", "CH", "CH XX", odd=("NX XX", "GT", "INCR")),
    "fields": fields,
    "order": options("", "", "ASC", "desc", "COUNT 3", "count 2 DESC", "COUNT 3 ANY", (
        "COUNT 1 "
        "ANY ASC"
    ), odd=("COUNT 0", "ANY", "COUNT")),
    "stored": options("STORE b", "storedist b", "STORE c STOREDIST b", odd=("STORE", "STORE b WITHDIST")),
}  # fmt: skip
places = forms(
    *["GEOADD key flags lon lat name"] * 4, "GEOADD key lon lat name lon lat name", "GEOADD key lon lat name lon",
    "ZREM key name", "GEOPOS key names", "GEOHASH key names", "GEODIST key name name", "GEODIST key name name unit",
    "GEODIST key name name unit unit",
    "ZRANGE a 0 -1 WITHSCORES",
    "ZRANGE b 0 -1",  # Redis 7.0 prints the distances there with more digits than 7.2.
    **vocabulary,
)  # fmt: skip
SHAPES = ["BYRADIUS size unit", "BYBOX size size unit"]
CENTERS = ["FROMMEMBER name", "FROMLONLAT lon lat"]
searches = forms(
    *[f"GEOSEARCH key {center} {shape} order fields" for center in CENTERS for shape in SHAPES],
    *[f"GEOSEARCHSTORE b key {shape} {center} order" for center in CENTERS for shape in SHAPES],
    "GEOSEARCHSTORE b key BYRADIUS size unit FROMMEMBER name STOREDIST fields",
    "GEOSEARCH key FROMMEMBER name order order order",
    "GEOSEARCH key BYRADIUS size unit BYBOX size size unit", "GEOSEARCH key BYRADIUS size unit order fields fields",
    "GEORADIUS key lon lat size unit fields order", "GEORADIUS key lon lat size unit order stored",
    "GEORADIUS_RO key lon lat size unit order fields", "GEORADIUS_RO key lon lat size unit stored",
    "GEORADIUSBYMEMBER key name size unit order fields", "GEORADIUSBYMEMBER key name size unit stored order",
    "GEORADIUSBYMEMBER_RO key name size unit fields order", **vocabulary,
)  # fmt: skip


def start() -> list[Command]:
    """Return commands that add places near each other, and others all over the world."""
    rng = random.Random(1)
    near = [[b"%.6f" % (13 + rng.random() * 3), b"%.6f" % (36 + rng.random() * 3), name] for name in NAMES[:20]]
    far = [[b"%.6f" % rng.uniform(-180, 180), b"%.6f" % rng.uniform(-85, 85), name] for name in NAMES[20:]]
    return [[b"SET", b"string", b"x"], [b"GEOADD", b"a", *itertools.chain(*near, *far)]]


@pytest.mark.slow
@pytest.mark.stock("redis-server")
@given(commands=sequences(*places, *searches), resp=st.sampled_from([2, 3]))
@settings(max_examples=60)
def test_places_are_those_of_redis(stock: Path, commands: list[Command], resp: int) -> None:
    compare(stock, [*start(), *commands], resp=resp)


@pytest.mark.slow
@pytest.mark.stock("redis-server")
def test_searches_all_over_the_world_find_what_redis_finds(stock: Path) -> None:
    rng = random.Random(2)

    def place() -> list[bytes]:
        return [b"%.7f" % rng.uniform(-180, 180), b"%.7f" % rng.choice([rng.uniform(-85, 85), rng.uniform(64, 85)])]

    commands: list[Command] = [[b"GEOADD", b"a", *place(), b"%d" % number] for number in range(500)]
    for _ in range(500):
        size = b"%.3f" % 10 ** rng.uniform(0, 4.3)
        shape = (
            [b"BYRADIUS", size, b"km"]
            if rng.random() < 0.5
            else [b"BYBOX", size, b"%.3f" % 10 ** rng.uniform(0, 4.3), b"km"]
        )
        commands.append([b"GEOSEARCH", b"a", b"FROMLONLAT", *place(), *shape])
        # Finding the nearest members is another way than finding all.
        commands.append([*commands[-1], b"COUNT", b"%d" % rng.randint(1, 5)])
    compare(stock, commands, resp=2)
