"""GEOSEARCH and its older forms: members of a geospatial index inside a circle or a box."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from operator import itemgetter
from typing import Final

from respkv.commands.shared.elements import elements_of
from respkv.commands.shared.gathering import check_count
from respkv.commands.shared.options import options_in
from respkv.commands.sorted_sets.basic import store
from respkv.commands.sorted_sets.geo import encode_distance, encode_place, parse_place, parse_unit, place_of
from respkv.datatypes.kinds.sorted_sets import SORTED_SET_KIND
from respkv.datatypes.types.geohash import Area, Found, Place, decode
from respkv.datatypes.types.sorted_sets import SortedSet
from respkv.engine.declare import key_command, write_command
from respkv.engine.spec import READ, WRITE, KeyPositions
from respkv.errors import ClientError, RefusalError, SyntaxProblemError, as_text
from respkv.keyspace.keyspace import Keyspace
from respkv.keyspace.limits import too_large
from respkv.leader.notifications import KeyEvents
from respkv.pulse import PULSE
from respkv.resp.numbers import parse_double, parse_integer
from respkv.resp.writer import array, bulk, bulks, integer

_UNIT = "<M | KM | FT | MI>"
_COUNT_ANY = "[COUNT count:integer [ANY]]"
_WITH = "[WITHCOORD] [WITHDIST] [WITHHASH]"
_CENTER = "<FROMMEMBER member | FROMLONLAT (longitude:double latitude:double)>"
_AREA = f"<BYRADIUS radius:double {_UNIT} | BYBOX width:double height:double {_UNIT}>"
_NEAREST = f"[ASC | DESC] {_COUNT_ANY}"
_RADIUS = f"radius:double {_UNIT} {_WITH} {_COUNT_ANY} [ASC | DESC]"
_STORE = "[STORE key | STOREDIST key]"
_FIELDS: Final = frozenset((b"WITHDIST", b"WITHHASH", b"WITHCOORD"))
_CENTERS: Final = frozenset((b"FROMMEMBER", b"FROMLONLAT"))
_SHAPES: Final = frozenset((b"BYRADIUS", b"BYBOX"))
_OPTIONS: Final = {**dict.fromkeys(_FIELDS, 0), b"ASC": 0, b"DESC": 0, b"COUNT": 1, b"ANY": 0}
_SEARCH_OPTIONS: Final = _OPTIONS | {b"FROMMEMBER": 1, b"FROMLONLAT": 2, b"BYRADIUS": 2, b"BYBOX": 3}
_TARGETS: Final = {b"STORE": 1, b"STOREDIST": 1}
_NEARER: Final = "GEOSEARCH with a smaller area, or with ASC and COUNT"
_FEWER: Final = "GEOSEARCH with a smaller COUNT or area, or ZSCAN if too many members are in one place"
"""The remedy for a search that is limited by COUNT already."""
_SCANNED_MAX: Final = 32
"""Cells with more members are divided, because most of them may be outside the area."""
_CANDIDATES_PER_RESULT: Final = 32
"""How many members to look at for each of the nearest ones, about. Most are outside the circle."""
_DISTANCE_OF: Final = itemgetter(0)
_NOWHERE: Final = Place(0.0, 0.0)
_RANKS_MAX: Final = 1024
_RADIUS_MIN_M: Final = 1.0
_EVERYWHERE_M: Final = 1e9
"""Longer than any distance. Sizes may be infinite, which trigonometry does not like."""


class _Search:
    """What a command asks for. It parses one option after the other, and fails at the first one that is wrong."""

    def __init__(self, members: SortedSet) -> None:
        self._members = members
        self._center = _NOWHERE
        self._half_width_m = self._half_height_m = 0.0
        self.unit_m = 1.0
        self.given: set[bytes] = set()
        """The names of the options."""
        self._order = b""
        self._count = 0
        self.destination: bytes | None = None
        self.stores_distances = False

    def set_center(self, words: Sequence[bytes]) -> None:
        """Take a member, or a longitude and a latitude."""
        if len(words) == 2:
            self._center = parse_place(*words)
        elif self._members:
            place = place_of(self._members, words[0])
            if place is None:
                raise ClientError("could not decode requested zset member")
            self._center = place

    def set_shape(self, words: Sequence[bytes]) -> None:
        """Take a radius and its unit, or a width, a height and their unit."""
        if len(words) == 2:
            width = height = 2 * parse_double(words[0], "need numeric radius")
            if width < 0:
                raise ClientError("radius cannot be negative")
        else:
            width, height = parse_double(words[0], "need numeric width"), parse_double(words[1], "need numeric height")
            if width < 0 or height < 0:
                raise ClientError("height or width cannot be negative")
        self.unit_m = parse_unit(words[-1])
        self._half_width_m = min(width * self.unit_m / 2, _EVERYWHERE_M)
        self._half_height_m = min(height * self.unit_m / 2, _EVERYWHERE_M)

    def set_options(self, words: list[bytes], counts: Mapping[bytes, int]) -> None:
        """Take the options after the key.

        `counts` are those that the command has, and how many arguments each takes.
        """
        for option, arguments in options_in(words, counts):
            self.given.add(option)
            if self.given >= _CENTERS or self.given >= _SHAPES:
                raise SyntaxProblemError
            if option in {b"ASC", b"DESC"}:
                self._order = option
            elif option == b"COUNT":
                self._count = parse_integer(arguments[0])
                if self._count <= 0:
                    raise ClientError("COUNT must be > 0")
            elif option in {b"STORE", b"STOREDIST"}:
                self.stores_distances = option == b"STOREDIST"
                self.destination = arguments[0] if arguments else self.destination
            elif option in _CENTERS:
                self.set_center(arguments)
            elif option in _SHAPES:
                self.set_shape(arguments)

    def check(self, name: bytes, *, storing: str) -> None:
        """Raise the errors of options that do not fit together.

        `storing` is what cannot be combined with WITHDIST and the like.
        """
        if self.destination is not None and self.given & _FIELDS:
            raise ClientError(f"{storing} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        if name.upper().startswith(b"GEOSEARCH"):
            if not self.given & _CENTERS:
                raise ClientError(f"exactly one of FROMMEMBER or FROMLONLAT can be specified for {as_text(name)}")
            if not self.given & _SHAPES:
                raise ClientError(f"exactly one of BYRADIUS and BYBOX can be specified for {as_text(name)}")
        if b"ANY" in self.given and not self._count:
            raise ClientError("the ANY argument requires COUNT argument")

    def found(self, db: Keyspace, words: list[bytes]) -> list[Found]:
        """Raises RefusalError if the members that it has to look at do not fit in memory."""
        if not self._members:
            return []
        area = Area(self._center, self._half_width_m, self._half_height_m, is_box=b"BYBOX" in self.given)
        is_any, cells = b"ANY" in self.given, self._members.cells
        index = _Index(self._members, partial(check_count, db, words, cells))
        if not self._count or (self._order == b"DESC" and not is_any):
            found = index.members_in(area)
        else:
            search = index.members_in if is_any else index.nearest_in
            try:
                found = search(area, self._count)
            except RefusalError:
                raise too_large(_FEWER) from None
        if self._order or (self._count and not is_any):
            PULSE.announce(len(found))
            found.sort(key=_DISTANCE_OF, reverse=self._order == b"DESC")
        return found[: self._count] if self._count else found


class _Index:
    """The members of a key during one search. Adjacent cells share their borders, so it keeps the ranks of these."""

    def __init__(self, members: SortedSet, check: Callable[[int], None]) -> None:
        """`check` is told how many members were looked at in an area, including the next ones."""
        self._ranking = members.ranking()
        self._check = check
        self._ranks: dict[int, int] = {}

    def _rank(self, score: int) -> int:
        rank = self._ranks.get(score)
        if rank is None:
            if len(self._ranks) == _RANKS_MAX:
                self._ranks.clear()
            rank = self._ranks[score] = self._ranking.rank(score)
        return rank

    def members_in(self, area: Area, limit: int = 0) -> list[Found]:
        return self._scan(area, area.scores(), limit)

    def _scan(self, area: Area, scores: list[tuple[int, int]], limit: int) -> list[Found]:
        window, seen_count = area.window(), 0
        found: list[Found] = []
        ranges = scores[::-1]
        while ranges:
            PULSE.step()
            low, high = ranges.pop()
            start, stop = self._rank(low), self._rank(high)
            if stop - start > _SCANNED_MAX and high - low > 1:
                ranges += area.quarters(low, high)[::-1]
                continue
            if start == stop:
                continue
            seen_count += stop - start
            self._check(seen_count)
            found += area.select(window.select(self._ranking.slice(start, stop)))
            if 0 < limit <= len(found):
                return found[:limit]
        return found

    def nearest_in(self, area: Area, count: int) -> list[Found]:
        """Return the nearest members in an area, and some others.

        If it has many, look only as far from the center as necessary.
        """
        radius_m = area.reach_m()
        scores = whole = area.scores()
        while (
            radius_m > _RADIUS_MIN_M
            and sum([self._rank(high) - self._rank(low) for low, high in scores]) > count * _CANDIDATES_PER_RESULT
        ):
            radius_m /= 2
            scores = area.circle(radius_m).scores()
        while radius_m < area.reach_m():
            found = self.members_in(area.circle(radius_m))
            if area.is_box:
                found = area.select([(score, name) for _, score, name in found])
            if len(found) >= count:
                return found
            radius_m *= 2
        return self._scan(area, whole, 0)


def _reply(db: Keyspace, words: list[bytes], search: _Search) -> bytes:
    """Run a search. Store the result if it has a destination, or return it."""
    found = search.found(db, words)
    if search.destination is not None:
        scored = [
            (distance_m / search.unit_m if search.stores_distances else score, name)
            for distance_m, score, name in found
        ]
        return store(db, search.destination, scored)
    if not search.given & _FIELDS:
        return bulks([name for _, _, name in found])
    return array([_encode(each, search, db.resp) for each in found])


def _encode(member: Found, search: _Search, resp: int) -> bytes:
    PULSE.step()
    distance_m, score, name = member
    parts = [bulk(name)]
    if b"WITHDIST" in search.given:
        parts.append(encode_distance(distance_m / search.unit_m))
    if b"WITHHASH" in search.given:
        parts.append(integer(int(score)))
    if b"WITHCOORD" in search.given:
        parts.append(encode_place(decode(score), resp))
    return array(parts)


@key_command(
    f"GEOSEARCH key {_CENTER} {_AREA} {_NEAREST} {_WITH}", flags="readonly", group="geo", since="6.2.0", instead=_NEARER
)
def geosearch(db: Keyspace, words: list[bytes]) -> bytes:
    """Finds the stored positions in a circle or a rectangle around a point or a member."""
    search = _Search(elements_of(db, words[1], SORTED_SET_KIND))
    search.set_options(words[2:], _SEARCH_OPTIONS)
    search.check(words[0], storing="")
    return _reply(db, words, search)


@write_command(
    f"GEOSEARCHSTORE destination:key source:key {_CENTER} {_AREA} {_NEAREST} [STOREDIST]",
    flags="write denyoom",
    group="geo",
    since="6.2.0",
    access=(WRITE, READ),
    event=KeyEvents("geosearchstore", only_del=True),
    key_flags="OW update, RO access",
    instead=f"{_NEARER}, and GEOADD",
)
def geosearchstore(db: Keyspace, words: list[bytes]) -> bytes:
    """Does a GEOSEARCH and writes the matches to a sorted set, scored by position or by distance."""
    search = _Search(elements_of(db, words[2], SORTED_SET_KIND))
    search.destination = words[1]
    search.set_options(words[3:], _SEARCH_OPTIONS | {b"STOREDIST": 0})
    search.check(words[0], storing="GEOSEARCHSTORE")
    return _reply(db, words, search)


# --- the older forms


def _destination(words: list[bytes]) -> list[int]:
    """Return the position of the key after the last STORE or STOREDIST."""
    found: list[int] = []
    place = 5
    while place < len(words) - 1:
        if words[place].upper() in _TARGETS:
            place += 1
            found = [place]
        place += 1
    return found


_storing = partial(
    write_command,
    flags="write denyoom",
    keys=KeyPositions(1, 1, 1, find_places=_destination),
    group="geo",
    since="3.2.0",
)


@_storing(
    f"GEORADIUSBYMEMBER key member {_RADIUS} {_STORE}",
    access=(READ, WRITE),
    event=KeyEvents("georadiusstore", only_del=True),
    key_flags="RO access, OW update",
    instead=_NEARER,
)
@_storing(
    f"GEORADIUS key longitude:double latitude:double {_RADIUS} {_STORE}",
    access=(READ, WRITE),
    event=KeyEvents("georadiusstore", only_del=True),
    key_flags="RO access, OW update",
    instead=_NEARER,
)
def georadius(db: Keyspace, words: list[bytes]) -> bytes:
    """Finds the stored positions in a circle around a point or a member. STORE writes them to a key."""
    members, name = elements_of(db, words[1], SORTED_SET_KIND), words[0].upper()
    search = _Search(members)
    has_member = b"BYMEMBER" in name
    start = 3 if has_member else 4
    search.set_center(words[2:start])
    if members or not has_member:
        # Like Redis, do not check the radius around a member if the key does not exist.
        search.set_shape(words[start : start + 2])
    search.set_options(words[start + 2 :], _OPTIONS if name.endswith(b"_RO") else _OPTIONS | _TARGETS)
    search.check(words[0], storing="STORE option in GEORADIUS")
    return _reply(db, words, search)


@key_command(
    f"GEORADIUSBYMEMBER_RO key member {_RADIUS}", flags="readonly", group="geo", since="3.2.10", instead=_NEARER
)
@key_command(
    f"GEORADIUS_RO key longitude:double latitude:double {_RADIUS}",
    flags="readonly",
    group="geo",
    since="3.2.10",
    instead=_NEARER,
)
def georadius_ro(db: Keyspace, words: list[bytes]) -> bytes:
    """Finds the stored positions in a circle around a point or a member, and never writes."""
    return georadius(db, words)
