"""Subscriptions and messages in a cluster whose links take time, and break."""

from __future__ import annotations

from collections import Counter

import pytest

from respkv.node import turns
from respkv.transport import frames
from tests.support.harness import World, count_replies, split_replies
from tests.support.script import play


class Eavesdropping(World):
    """A cluster that counts the messages between its nodes."""

    def __init__(self, count: int) -> None:
        self.sections_to: Counter[str] = Counter()
        super().__init__(count)

    def deliver(self, source: str, target: str, frame: bytes) -> None:
        self.sections_to[target] += sum(kind == frames.MESSAGES for kind, _, _ in frames.messages(frame))
        super().deliver(source, target, frame)


def messages_in(data: bytes) -> list[list[str]]:
    """Return the words of each message."""
    return [[word.decode() for word in reply.split(b"\r\n")[2::2]] for reply in split_replies(data)]


@pytest.mark.slow
def test_subscribers_of_all_nodes_get_each_message_once_and_in_order() -> None:
    world = Eavesdropping(4)
    here, other, both, publisher = (world.connect(index) for index in (0, 1, 1, 2))
    here.ask("SUBSCRIBE news")
    other.ask("HELLO 3", "SUBSCRIBE news")
    both.ask("SUBSCRIBE news", "PSUBSCRIBE n*")
    # Whoever publishes after the confirmation reaches the subscriber, and every node knows how many there are.
    assert publisher.ask("PUBLISH news 0", "PUBLISH unheard x") == b":4\r\n:0\r\n"
    play(world, "3 PUBSUB NUMSUB news | PUBSUB CHANNELS | PUBSUB NUMPAT -> [news 3] [news] 1")
    publisher.ask(*[f"PUBLISH news {number}" for number in range(1, 50)])
    world.run(0.1)
    expected = [["message", "news", str(number)] for number in range(50)]
    assert messages_in(here.take()) == messages_in(other.take()) == expected
    assert [words for words in messages_in(both.take()) if words[0] == "message"] == expected
    # One message for each turn, and none for nodes without subscribers.
    first, second, *others = [world.sections_to[node.me] for node in world.nodes]
    assert first == second < 10
    assert others == [0, 0]


def test_subscriptions_end_with_their_client() -> None:
    world = World(2)
    world.connect(0).ask("SUBSCRIBE a", "SSUBSCRIBE a")
    leaver = world.connect(0)
    leaver.ask("SUBSCRIBE a b")
    world.arrive(0, turns.ClientClosed(leaver.client_id))
    world.run(0.1)
    play(world, "1 PUBSUB CHANNELS | PUBSUB NUMSUB a | PUBLISH a x | PUBLISH b x | SPUBLISH a x -> [a] [a 1] 1 0 1")


def test_a_message_follows_what_its_publisher_has_written_before() -> None:
    world = World(3)
    subscriber, publisher = world.connect(0), world.connect(1)
    subscriber.ask("SUBSCRIBE written")
    publisher.post(*[f"SET key {number}" for number in range(9)], "PUBLISH written key")
    world.run_until(lambda: bool(subscriber.output))
    play(world, "2 GET key -> 8")


def test_subscriptions_survive_broken_links_and_restarted_nodes() -> None:
    world = World(3)
    here, there = world.nodes[0].me, world.nodes[1].me
    subscriber, publisher = world.connect(0), world.connect(1)
    subscriber.ask("SUBSCRIBE old", "SUBSCRIBE gone")
    world.arrive(0, turns.PeerClosed(there, "reset"))
    # Nothing can tell node 1 of this, so nobody waits for it.
    assert subscriber.ask("SUBSCRIBE new", "UNSUBSCRIBE gone").count(b"subscribe") == 2
    assert publisher.ask("PUBLISH new lost") == b":0\r\n"
    world.arrive(0, turns.PeerOpened(there))
    world.run(0.1)
    assert publisher.ask("PUBLISH old 1", "PUBLISH new 2", "PUBLISH gone 3") == b":1\r\n:1\r\n:0\r\n"
    # A node that knows nothing yet sends everything.
    world.nodes[1].subscriptions.elsewhere.clear()
    publisher.ask("PUBLISH new 4")
    world.run(0.1)
    assert [text for _, _, text in messages_in(subscriber.take())] == ["1", "2", "4"]
    # Messages to a node that cannot be reached are lost. It does not count as a subscriber.
    world.arrive(1, turns.PeerClosed(here, "reset"))
    assert publisher.ask("PUBLISH new 5", "PUBSUB CHANNELS") == b":0\r\n*0\r\n"


def test_subscriptions_are_confirmed_to_clients_that_want_no_replies() -> None:
    world = World(2)
    client = world.connect(0)
    client.post("CLIENT REPLY OFF", "SUBSCRIBE a", "PING")
    world.run(0.1)
    world.connect(1).ask("PUBLISH a x")
    world.run(0.1)
    assert messages_in(client.take()) == [["subscribe", "a", ""], ["message", "a", "x"]]


@pytest.mark.slow
def test_events_of_keys_reach_subscribers_of_any_node_once_their_changes_can_be_read() -> None:
    world = World(3)
    listener = world.connect(0)
    listener.ask("PSUBSCRIBE __key*")
    play(
        world,
        (
            "1 CONFIG SET notify-keyspace-events EKA | CONFIG GET notify-keyspace-events -> "
            "OK [notify-keyspace-events AKE]"
        ),
    )
    play(world, "2 CONFIG SET notify-keyspace-events q -> ...Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
    world.run(1)
    for index in range(3):
        world.connect(index).post(f"SET key{index} new PX 50")
        world.run_until(lambda: count_replies(listener.output) == 4)
        assert {words[2:] for words in map(tuple, messages_in(listener.take()))} == {
            (f"__keyspace@0__:key{index}", "set"),
            ("__keyevent@0__:set", f"key{index}"),
            (f"__keyspace@0__:key{index}", "expire"),
            ("__keyevent@0__:expire", f"key{index}"),
        }
        play(world, f"2 GET key{index} -> new")
    # Each replica sees that a key has expired. One of them says so.
    world.run(2)
    expired = [words[3] for words in messages_in(listener.take()) if words[2] == "__keyevent@0__:expired"]
    assert sorted(expired) == ["key0", "key1", "key2"]
