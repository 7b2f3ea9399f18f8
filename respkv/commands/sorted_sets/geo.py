"""Commands on the places of members, which are stored as the scores of a sorted set. Searches are in `geo_searches`."""

from __future__ import annotations

from typing import Final

from respkv.commands.shared.elements import elements_of
from respkv.commands.shared.options import leading_flags
from respkv.commands.sorted_sets.basic import named_scores, zadd
from respkv.datatypes.kinds.sorted_sets import SORTED_SET_KIND
from respkv.datatypes.types.geohash import UNITS_M, Place, decode, distance, encode, geohash, is_valid
from respkv.datatypes.types.sorted_sets import SortedSet
from respkv.engine.declare import key_command, write_command
from respkv.engine.spec import WRITE
from respkv.errors import ClientError, SyntaxProblemError
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.notifications import KeyEvents
from respkv.resp.numbers import parse_double
from respkv.resp.writer import array, bulk, null_array

_OPTIONS: Final = frozenset((b"NX", b"XX", b"CH"))


def parse_place(longitude: bytes, latitude: bytes) -> Place:
    place = Place(parse_double(longitude), parse_double(latitude))
    if not is_valid(place):
        raise ClientError(f"invalid longitude,latitude pair {place.longitude:f},{place.latitude:f}")
    return place


def parse_unit(word: bytes) -> float:
    """Return how many metres a unit has."""
    metres = UNITS_M.get(word.upper())
    if metres is None:
        raise ClientError("unsupported unit provided. please use M, KM, FT, MI")
    return metres


def place_of(members: SortedSet, name: bytes) -> Place | None:
    score = members.score(name)
    return None if score is None else decode(score)


def encode_distance(length: float) -> bytes:
    """Encode a distance with four decimals."""
    whole, decimals = divmod(round(length * 10_000), 10_000)
    return bulk(b"%d.%04d" % (whole, decimals))


def encode_place(place: Place, resp: int) -> bytes:
    """Encode a longitude and a latitude with up to 17 decimals."""
    texts = [f"{degrees:.17f}".rstrip("0").rstrip(".").encode() for degrees in place]
    return array([b",%b\r\n" % text if resp == 3 else bulk(text) for text in texts])


@write_command(
    "GEOADD key [NX | XX] [CH] (longitude:double latitude:double member) ...",
    flags="write denyoom",
    group="geo",
    since="3.2.0",
    access=WRITE,
    event=KeyEvents("zadd", state=named_scores),
)
def geoadd(db: Keyspace, words: list[bytes]) -> bytes:
    """Stores named positions in a sorted set, with each longitude and latitude encoded as the score."""
    options = leading_flags(words[2:], _OPTIONS)
    start = 2 + len(options)
    if (len(words) - start) % 3 or (b"NX" in options and b"XX" in options):
        raise SyntaxProblemError
    scored: list[bytes] = []
    for number in range(start, len(words), 3):
        longitude, latitude, name = words[number : number + 3]
        scored += (b"%d" % encode(parse_place(longitude, latitude)), name)
    return zadd(db, [b"ZADD", words[1], *options, *scored])


@key_command("GEOPOS key [member ...]", flags="readonly", group="geo", since="3.2.0")
def geopos(db: Keyspace, words: list[bytes]) -> bytes:
    """Decodes the stored position of each named member, or gives nil for an unknown one."""
    members = elements_of(db, words[1], SORTED_SET_KIND)
    places = [place_of(members, name) for name in words[2:]]
    return array([null_array(db.resp) if place is None else encode_place(place, db.resp) for place in places])


@key_command("GEOHASH key [member ...]", flags="readonly", group="geo", since="3.2.0")
def geohash_(db: Keyspace, words: list[bytes]) -> bytes:
    """Spells the position of each named member in the 11 characters of a standard geohash."""
    members = elements_of(db, words[1], SORTED_SET_KIND)
    places = [place_of(members, name) for name in words[2:]]
    return array([db.nil if place is None else bulk(geohash(place).encode()) for place in places])


@key_command("GEODIST key member1 member2 [M | KM | FT | MI]", flags="readonly", group="geo", since="3.2.0")
def geodist(db: Keyspace, words: list[bytes]) -> bytes:
    """Measures how far apart two stored positions are along the Earth's surface, in meters by default."""
    if len(words) > 5:
        raise SyntaxProblemError
    unit_m = parse_unit(words[4]) if len(words) == 5 else 1.0
    members = elements_of(db, words[1], SORTED_SET_KIND)
    one, other = place_of(members, words[2]), place_of(members, words[3])
    return db.nil if one is None or other is None else encode_distance(distance(one, other) / unit_m)
