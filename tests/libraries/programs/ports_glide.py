"""valkey-glide on the standalone port and the shard port. It has no client for Sentinel. See `test_ports.py`."""

import queue

import glide
from anyio.from_thread import start_blocking_portal
from ports_protocol import ADDRESSES, CLIENT, DATABASE, ECHO_S, MODE, PAIR, SUM, VALUES, serve

messages = queue.SimpleQueue()


async def connect():
    addresses = [glide.NodeAddress(*each) for each in ADDRESSES]
    kind = glide.GlideClusterClientConfiguration if MODE == "shard" else glide.GlideClientConfiguration
    advanced = (
        glide.AdvancedGlideClusterClientConfiguration if MODE == "shard" else glide.AdvancedGlideClientConfiguration
    )
    options = {
        # The defaults, 250 ms and 2 s, are too short for a busy machine.
        "request_timeout": 30_000,
        "advanced_config": advanced(connection_timeout=30_000),
        "pubsub_subscriptions": kind.PubSubSubscriptions(
            {kind.PubSubChannelModes.Exact: {CLIENT}}, lambda message, _: messages.put(message.message), None
        ),
    }
    if MODE == "shard":
        return await glide.GlideClusterClient.create(kind(addresses, **options))
    if CLIENT == "glide-all-addresses":
        # Otherwise it insists that only one of them is a master. It now takes the first that answers.
        options["node_discovery_mode"] = glide.NodeDiscoveryMode.STATIC
    else:
        del addresses[1:]
    return await glide.GlideClient.create(kind(addresses, database_id=DATABASE, **options))


def usual():
    for key, value in VALUES.items():
        call(client.set, key, value)
    assert call(client.mget, list(VALUES)) == [value.encode() for value in VALUES.values()]
    batch = (glide.ClusterBatch if MODE == "shard" else glide.Batch)(is_atomic=True)
    assert call(client.exec, batch.incrby(PAIR[0], 1).incrby(PAIR[1], 2), True) == [1, 2]
    assert call(client.invoke_script, glide.Script(SUM), PAIR) == 3


def count():
    cursor, scanned = glide.ClusterScanCursor() if MODE == "shard" else b"0", 0
    while True:
        cursor, keys = call(client.scan, cursor)
        scanned += len(keys)
        if cursor.is_finished() if MODE == "shard" else cursor == b"0":
            return f"{call(client.dbsize)} {scanned}"


def push(key, value):
    call(client.rpush, key, [value])


def echo(text):
    call(client.publish, text, CLIENT)
    while messages.get(timeout=ECHO_S) != text.encode():
        pass


# It would log to stdout.
glide.Logger.set_logger_config(glide.LogLevel.OFF)
with start_blocking_portal() as portal:
    call = portal.call
    client = call(connect)
    serve(usual, count, push, echo)
