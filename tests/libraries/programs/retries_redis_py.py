"""The clients of redis-py for test_retries.py, which describes the lines of the input."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

NODES = [(host, int(port)) for host, port in (each.split(":") for each in os.environ["ADDRESSES"].split(","))]
MODE, PREFIX = os.environ["MODE"], os.environ["PREFIX"]
OPTIONS = {"socket_timeout": 180} | eval(f"dict({os.environ['SETTINGS']})", {"Retry": Retry, "NoBackoff": NoBackoff})
MAKERS = {
    "single": lambda: redis.Redis(*NODES[0], **OPTIONS),
    "sentinel": lambda: redis.Sentinel(NODES, sentinel_kwargs=OPTIONS).master_for("db0", **OPTIONS),
    "cluster": lambda: redis.RedisCluster(*NODES[0], **OPTIONS),
}
CLIENTS = {shape: MAKERS[MODE]() for shape in os.environ["SHAPES"].split(",")}


def mute(client):
    pool = (client.get_node_from_key(PREFIX).redis_connection if MODE == "cluster" else client).connection_pool
    connection = pool.get_connection()
    connection.send_command("CLIENT REPLY OFF")
    pool.release(connection)


def push(value, shape):
    client, key = CLIENTS[shape], PREFIX + shape
    try:
        if shape == "command":
            client.rpush(key, value)
        else:
            client.pipeline(transaction=shape == "transaction").rpush(key, value).execute()
    except redis.RedisError, redis.RedisClusterException:
        return "failed"
    return "ok"


with ThreadPoolExecutor(len(CLIENTS)) as threads:
    for line in sys.stdin:
        verb, value = line.split()
        if verb == "mute":
            for each in CLIENTS.values():
                mute(each)
        print(*threads.map(partial(push, value), CLIENTS), flush=True)
