"""A lock of a linearizable database has one holder in three regions, whichever of them is cut off."""

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tools.cluster.harness import running_cluster, wait_until

pytestmark = pytest.mark.cluster
REGIONS = ("ap", "eu", "us")


def attempt(client, *words):
    try:
        return client.execute_command(*words)
    except redis.ResponseError as error:
        assert str(error).startswith(("NOQUORUM", "TIMEOUT"))  # noqa: PT017 - it need not fail
        return error


@pytest.mark.slow
def test_a_lock_has_one_holder_while_each_region_is_cut_off_in_turn(tmp_path):
    with running_cluster(tmp_path, count=3, regions=REGIONS) as cluster:
        ports = {region: cluster.region(region)[0].port for region in REGIONS}
        available = {region: redis.Redis(port=port) for region, port in ports.items()}
        available["ap"].config_set("request-timeout", 3000)
        available["ap"].config_set("db2-consistency", "linearizable")
        clients = {
            region: redis.Redis(port=port, db=2, socket_timeout=60, retry=Retry(NoBackoff(), 0))
            for region, port in ports.items()
        }

        def wait_for_holder(region, key, holder):
            def is_held():
                attempt(clients[region], "SET", key, region, "NX")
                return attempt(clients[region], "GET", key) == holder.encode()

            wait_until(f"{region} finds {key} held by {holder}", is_held)

        for lost in REGIONS:
            one, other = (region for region in REGIONS if region != lost)
            wait_for_holder(lost, f"before-{lost}", lost)
            cluster.link.cut(lost)
            wait_for_holder(one, f"before-{lost}", lost)
            wait_for_holder(one, f"without-{lost}", one)
            wait_for_holder(other, f"without-{lost}", one)
            assert isinstance(attempt(clients[lost], "SET", f"without-{lost}", lost, "NX"), redis.ResponseError)
            assert available[lost].incr(f"count-{lost}") == 1
            cluster.link.heal()
            wait_for_holder(lost, f"without-{lost}", one)
