"""redis-py's cluster client on the shard ports of a database 0 that is linearizable."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from redis.cluster import RedisCluster

from tests.support.client_programs import PATIENT
from tools.cluster.harness import HOST, free_ports, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
KEYS = [f"k{number}" for number in range(40)]


def count_with_lock(port):
    with RedisCluster(HOST, port, socket_timeout=60) as client:
        for _ in range(5):
            with client.lock("lock", timeout=600, sleep=0.01) as lock:
                client.set("count", int(client.get("count") or 0) + 1)
                assert lock.extend(1)


def use_shards(client):
    pipeline = client.pipeline()
    for key in KEYS:
        pipeline.set(key, 1).incr(key)
    assert pipeline.execute() == [True, 2] * len(KEYS)
    assert client.mget_nonatomic(KEYS) == ["2"] * len(KEYS)
    assert sorted(client.scan_iter(count=7)) == sorted(KEYS)
    assert client.dbsize(target_nodes=RedisCluster.PRIMARIES) == len(KEYS)
    with client.pipeline(transaction=True) as transaction:
        transaction.watch("{t}a")
        transaction.multi()
        assert transaction.incr("{t}a").rpush("{t}b", "x").execute() == [1, 1]
    script = client.register_script("return redis.call('LMOVE', KEYS[1], KEYS[2], 'LEFT', 'LEFT')")
    assert script(keys=["{t}b", "{t}c"]) == "x"
    assert client.eval("return redis.call('INCR', 'k0')", 0) == 3
    assert client.delete(*KEYS[:10]) == 10


def test_a_cluster_client_switches_to_shards_and_uses_them(tmp_path):
    with running_cluster(tmp_path, count=3, directives=[*PATIENT, "--db0-shards", "4"], start=False) as cluster:
        taken = {port for node in cluster.nodes for port in (node.port, node.cluster_port)}
        ports = [port for port in free_ports(3 + len(taken)) if port not in taken][:3]
        for node, port in zip(cluster.nodes, ports, strict=True):
            node.arguments += ["--shard-port", str(port)]
        cluster.start()
        cluster.wait_settled()
        for port in ports:
            with redis.Redis(HOST, port, socket_timeout=60) as plain:
                wait_until("it knows all shard ports", lambda plain=plain: len(plain.cluster("NODES")) == 3)
        with RedisCluster(HOST, ports[0], socket_timeout=60, decode_responses=True) as client:
            assert client.config_set("db0-consistency", "linearizable", target_nodes=RedisCluster.ALL_NODES)
            assert cluster[0].ring().shards == 4
            use_shards(client)
            with ThreadPoolExecutor() as pool:
                list(pool.map(count_with_lock, ports))
            assert client.get("count") == "15"
            assert client.flushdb()
            assert list(client.scan_iter()) == []
