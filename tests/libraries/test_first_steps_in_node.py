"""The first steps of libraries for JSON and search in Node.js work on three nodes, with nothing but a URL.

These nodes are not those of the Python libraries, because both LangGraphs give the same names to different indexes.
"""

from __future__ import annotations

import json
import select
import socket

import pytest

from tests.support.client_programs import PATIENT, running_program
from tools.cluster.harness import HOST, running_cluster

LIBRARIES = ["nodeRedis4", "nodeRedis5", "redisOm", "langChain", "langGraph"]
PACKAGES = ["redis4", "redis5", "redis-om", "@langchain/redis", "@langchain/langgraph-checkpoint-redis"]

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.stock("node", *PACKAGES)]


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with running_cluster(tmp_path_factory.mktemp("first-steps-in-node"), count=3, directives=PATIENT) as cluster:
        yield cluster.nodes


@pytest.fixture(scope="module")
def take_steps(nodes, tmp_path_factory):
    """Run the steps of a library, and return what went wrong."""
    addresses = " ".join(f"{HOST}:{node.port}" for node in nodes)
    with running_program("steps_javascript.cjs", tmp_path_factory.mktemp("node"), NODES=addresses) as program:

        def take(name, url):
            program.write(f"{name} {url}")
            return json.loads(program.read())

        yield take


@pytest.mark.parametrize("database", [0, 1])
@pytest.mark.parametrize("name", LIBRARIES)
def test_first_steps_of_a_library(nodes, take_steps, name, database):
    node = nodes[LIBRARIES.index(name) % len(nodes)]
    if failures := take_steps(name, f"redis://{HOST}:{node.port}/{database}"):
        pytest.fail("\n".join(failures), pytrace=False)


def test_libraries_cannot_connect_to_anything_but_the_nodes(take_steps):
    with socket.create_server((HOST, 0)) as other:
        address = f"{HOST}:{other.getsockname()[1]}"
        assert f"refused a connection to {address}" in take_steps("nodeRedis4", f"redis://{address}")
        assert select.select([other], [], [], 0)[0] == []
