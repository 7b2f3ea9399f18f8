from __future__ import annotations

import contextlib

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.config.checks import combination_problems
from respkv.config.directive import InvalidArgumentError
from respkv.config.directives import PREFIX_BYTES_MAX, SHARED
from respkv.config.quorums import Quorums
from respkv.config.settings import Settings
from respkv.config.shared_config import (
    ENCODED_BYTES_MAX,
    RULES_MAX,
    SharedConfig,
    after_transition,
    decode,
    edited,
    effective_sloppy,
    encode,
    fingerprint,
    flushed,
    founding_config,
    merge,
    quorums_among,
    shared_settings,
    successor,
)
from respkv.errors import OverloadedError, PeerProtocolError
from tests.config.strategies import with_argument

ACTORS = [bytes([number] * 8) for number in (1, 2)]
FOUNDING = founding_config(Settings(), {})
RULES = st.fixed_dictionaries(
    {},
    optional={
        "read-quorum": st.sampled_from(["one", "quorum", "all", "2"]),
        "write-quorum": st.sampled_from(["one", "quorum", "all", "2"]),
        "sloppy-quorum": st.sampled_from(["yes", "no"]),
    },
)
CHANGES = st.sampled_from(
    [
        {"request-timeout": "500"},
        {"request-timeout": "700"},
        {"read-quorum": "one"},
        {"read-quorum": "all", "primary-read-quorum": "all"},
        {"primary-read-quorum": "2"},
        {"db1-read-quorum": "one"},
        {"db1-read-quorum": ""},
    ]
)


@st.composite
def values(draw: st.DrawFn) -> SharedConfig:
    """Random values with few stamps and actors, so that ties occur."""
    settings = Settings()
    for directive, text in draw(st.lists(with_argument(SHARED), max_size=3)):
        trial = settings.copy()
        trial.assign(directive, [text])
        if not any(combination_problems(trial)):
            settings = trial
    config = founding_config(settings, {})
    versions = st.dictionaries(
        st.sampled_from("ab"), st.tuples(st.integers(0, 3), st.sampled_from([b"", b"on", b"off"]))
    )
    return msgspec.structs.replace(
        config,
        stamp=draw(st.integers(0, 3)),
        actor=draw(st.sampled_from(ACTORS)),
        flush_stamp=draw(st.integers(0, 3)),
        users=draw(versions),
        transition=draw(st.sampled_from([(), ({"read-quorum": "all"},)])),
    )


def changed(config: SharedConfig, **directives: str) -> SharedConfig:
    names = {name.replace("_", "-"): text for name, text in directives.items()}
    return successor(config, names, stamp=config.stamp + 1, actor=ACTORS[0])


@pytest.mark.slow
@given(values(), values(), values())
def test_merging_is_a_join(left: SharedConfig, middle: SharedConfig, right: SharedConfig) -> None:
    assert merge(left, left) == left
    assert merge(left, right) == merge(right, left)
    assert merge(merge(left, middle), right) == merge(left, merge(middle, right))


@pytest.mark.slow
@given(values(), values())
def test_merging_takes_the_later_config_and_the_higher_floor(left: SharedConfig, right: SharedConfig) -> None:
    merged = merge(left, right)
    assert merged.flush_stamp == max(left.flush_stamp, right.flush_stamp)
    assert (merged.stamp, merged.actor) == max((left.stamp, left.actor), (right.stamp, right.actor))
    assert merged.settings in (left.settings, right.settings)
    assert all(
        merged.users[name] == max(config.users[name] for config in (left, right) if name in config.users)
        for name in merged.users
    )


@pytest.mark.slow
@given(values(), values())
def test_equal_values_and_no_others_have_equal_bytes_and_fingerprints(left: SharedConfig, right: SharedConfig) -> None:
    assert decode(encode(left)) == left
    backwards = msgspec.structs.replace(left, settings=dict(reversed(left.settings.items())))
    assert encode(backwards) == encode(left)
    assert (fingerprint(left) == fingerprint(right)) == (left == right)


@given(st.binary(max_size=200))
def test_any_bytes_are_read_or_refused(data: bytes) -> None:
    with contextlib.suppress(PeerProtocolError):
        decode(data)


@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        ({"actor": b"short"}, "actor of the wrong length"),
        ({"stamp": -1}, "stamp out of range"),
        ({"flush_stamp": -1}, "stamp out of range"),
        ({"settings": {"@read-quorum": "soon"}}, "invalid stamp of a directive"),
        ({"settings": {"timeout": "1"}}, "timeout does not belong to the cluster"),
        ({"settings": {"n-val": "3"}}, "n-val does not belong to the cluster"),
        ({"settings": {"read-quorum": "some"}}, "read-quorum: argument must be"),
        ({"settings": {"read-quorum": "ALL"}}, "read-quorum: not in the form that nodes write"),
        (
            {"transition": ({"primary-write-quorum": "9", "write-quorum": "2"},)},
            "primary-write-quorum 9 is more than write-quorum 2",
        ),
        ({"transition": ({},) * (RULES_MAX + 1)}, "too many rules in transition"),
        ({"settings": {"x" * ENCODED_BYTES_MAX: ""}}, "bytes"),
    ],
)
def test_invalid_values_are_refused(damage: dict[str, object], reason: str) -> None:
    config = SharedConfig(**{**msgspec.structs.asdict(FOUNDING), **damage})
    with pytest.raises(PeerProtocolError, match=reason):
        decode(encode(config))


def test_values_of_later_releases_are_read() -> None:
    later = msgspec.structs.replace(FOUNDING, settings=FOUNDING.settings | {"of-tomorrow": "7"})
    assert "of-tomorrow" not in shared_settings(later)
    assert changed(decode(encode(later)), write_quorum="all").settings["of-tomorrow"] == "7"


def test_config_set_beats_the_configuration_files() -> None:
    other_file = Settings()
    other_file.update({"write-quorum": "all"})
    set_once = changed(FOUNDING, read_quorum="one", request_timeout="500")
    assert merge(founding_config(other_file, {}), set_once) == set_once


@given(st.lists(st.tuples(st.integers(0, 2), st.integers(0, 2), st.sampled_from(["set", "edit", "flush"]), CHANGES)))
def test_nodes_that_change_directives_concurrently_end_with_one_valid_config(steps) -> None:
    configs, latest = [FOUNDING] * 3, "1000"
    for number, (node, source, kind, change) in enumerate(steps, start=1):
        config, stamp = merge(configs[node], configs[source]), number << 16
        trial = Settings()
        trial.update(shared_settings(config) | change)
        if kind == "flush":
            config = flushed(config, [0], stamp, stamp=stamp, actor=ACTORS[0])
        elif not any(combination_problems(trial)) and len(config.transition) < RULES_MAX:
            config = edited(config, change, stamp=stamp)
            config = config if kind == "edit" else successor(config, change, stamp=stamp + 1, actor=ACTORS[1])
            latest = change.get("request-timeout", latest)
        configs[node] = config
    for node, source in [(0, 1), (1, 2), (2, 0)] * 4:
        assert merge(configs[node], configs[source]) == merge(configs[source], configs[node])
        configs[node] = decode(encode(merge(configs[node], configs[source])))
    assert configs[0] == configs[1] == configs[2]
    assert configs[0].settings["request-timeout"] == latest


def test_an_edit_and_a_missed_change_of_an_earlier_release_both_stay() -> None:
    """Release 0.5.0 stamps no directive, and takes the greater of two configs."""
    missed = msgspec.structs.replace(FOUNDING, stamp=500, settings=FOUNDING.settings | {"read-repair": "off"})
    merged = merge(edited(FOUNDING, {"write-quorum": "all"}, stamp=900), missed)
    assert (merged.settings["read-repair"], merged.settings["write-quorum"]) == ("off", "all")
    assert merged.stamp > missed.stamp
    assert merged.transition


def test_no_quorum_is_larger_than_n() -> None:
    assert quorums_among(FOUNDING, 3) == Quorums(3, 2, 2, 0, 0)
    assert quorums_among(changed(FOUNDING, write_quorum="3"), 2) == Quorums(2, 2, 2, 0, 0)


def test_the_stricter_quorum_is_in_force_until_all_nodes_have_confirmed() -> None:
    config = changed(FOUNDING, read_quorum="one", write_quorum="all")
    assert quorums_among(config, 3) == Quorums(3, 2, 3, 0, 0)
    config = after_transition(config, stamp=9, actor=ACTORS[0])
    assert quorums_among(config, 3) == Quorums(3, 1, 3, 0, 0)

    strict = after_transition(changed(config, sloppy_quorum="no"), stamp=19, actor=ACTORS[0])
    sloppy_again = changed(strict, sloppy_quorum="yes")
    assert [effective_sloppy(each) for each in (config, strict, sloppy_again)] == [True, False, False]
    assert effective_sloppy(after_transition(sloppy_again, stamp=99, actor=ACTORS[0]))
    assert changed(config, request_timeout="500").transition == ()


@given(st.lists(RULES, min_size=1, max_size=RULES_MAX), st.integers(1, 6))
def test_quorums_in_transition_overlap_with_all_earlier_ones(rules: list[dict[str, str]], n: int) -> None:
    history = [FOUNDING]
    for rule in rules:
        history.append(successor(history[-1], rule, stamp=history[-1].stamp + 1, actor=ACTORS[0]))
    now = quorums_among(history[-1], n)
    for config in history:
        before = quorums_among(after_transition(config, stamp=99, actor=ACTORS[0]), n)
        assert all(new >= old for new, old in zip(now, before, strict=True))


def test_too_many_unconfirmed_changes_are_refused() -> None:
    config = FOUNDING
    for number in range(RULES_MAX):
        config = changed(config, read_quorum=str(number + 4))
    with pytest.raises(OverloadedError, match="not yet confirmed"):
        changed(config, read_quorum="16")
    assert changed(config, request_timeout="77").settings["request-timeout"] == "77"


def test_the_flush_floor_never_falls() -> None:
    flush = flushed(FOUNDING, [0], 500, stamp=501, actor=ACTORS[0])
    assert flushed(flush, [0], 400, stamp=502, actor=ACTORS[1]).flush_stamp == 500
    concurrent = successor(FOUNDING, {"read-quorum": "one"}, stamp=501, actor=ACTORS[1])
    merged = merge(flush, concurrent)
    assert (merged.flush_stamp, merged.settings["read-quorum"]) == (500, "one")
    assert len({fingerprint(config) for config in (flush, concurrent, merged)}) == 3


def test_the_longest_prefixes_fit_into_the_config() -> None:
    settings = Settings()
    for prefix in ("x" * (PREFIX_BYTES_MAX + 1), "\u00e9" * PREFIX_BYTES_MAX, "\udcff"):
        with pytest.raises(InvalidArgumentError, match="a prefix m"):
            settings.update({"conflict-resolution-prefix": f"{prefix} lww"})
    settings.update({"conflict-resolution-prefix": " ".join([f"{'x' * PREFIX_BYTES_MAX} siblings"] * 500)})
    config = founding_config(settings, {})
    assert decode(encode(config)) == config


def test_a_former_quorum_above_the_default_replication_factor_can_be_read():
    """Peers refused the shared config, and so did the next start of the node that had saved it."""
    settings = Settings()
    settings.update({"replication-factor": "5", "write-quorum": "4"})
    config = successor(founding_config(settings, {}), {"write-quorum": "3"}, stamp=1 << 60, actor=b"an actor")
    assert config.transition
    assert decode(encode(config)) == config
