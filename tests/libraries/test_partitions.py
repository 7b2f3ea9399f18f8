"""Libraries on both sides of a network partition of four nodes. These show that the advice of databases.md works."""

from contextlib import ExitStack, contextmanager

import flask
import flask_session
import limits
import pytest
import redis
import rq
from limits.storage import storage_from_string
from limits.strategies import FixedWindowRateLimiter

from tests.support.client_programs import running_program
from tools.cluster.harness import HOST, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
LINEARIZABLE = 1


class Sides:
    """Two nodes on each side. The first side has the majority of the replicas of the linearizable database."""

    def __init__(self, cluster):
        self._cluster, ring = cluster, cluster[0].ring()
        replicas = ring.placements[ring.layout.first(LINEARIZABLE)].counting
        self._nodes = sorted(cluster.nodes, key=lambda node: node.id not in replicas[:2])

    def urls(self, database=LINEARIZABLE):
        return [f"redis://{HOST}:{node.port}/{database}" for node in self._nodes[::2]]

    def _ignore(self, seconds):
        for one in self._nodes[:2]:
            for other in self._nodes[2:]:
                assert one.ask("DEBUG", "IGNORE", other.id, seconds) == b"OK"
                assert other.ask("DEBUG", "IGNORE", one.id, seconds) == b"OK"

    @contextmanager
    def partitioned(self):
        self._ignore(3600)
        try:
            wait_until("two are up", lambda: all(each.info("respkv")["respkv_nodes_up"] == "2" for each in self._nodes))
            self._wait_for_service(self._nodes[0])
            yield
        finally:
            self._ignore(0)
        self._cluster.wait_ready()
        self._cluster.wait_settled()
        for node in self._nodes:
            self._wait_for_service(node)

    def _wait_for_service(self, node):
        with node.connect() as wire:
            wire.ask("SELECT", LINEARIZABLE)
            wait_until(f"{node.name} serves", lambda: wire.ask("SET", "probe", 1) == b"OK")


@pytest.fixture(scope="module")
def sides(tmp_path_factory):
    directives = [f"--db{LINEARIZABLE}-consistency", "linearizable", "--enable-debug-command", "yes"]
    with running_cluster(tmp_path_factory.mktemp("partitions"), count=4, directives=directives) as cluster:
        wait_until("the database is linearizable", lambda: cluster[0].ring().linearizable == (LINEARIZABLE,))
        cluster.wait_settled()
        yield Sides(cluster)


def browser_for(url):
    app = flask.Flask("shop")
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis.Redis.from_url(url))
    flask_session.Session(app)
    app.add_url_rule("/login", "login", lambda: flask.session.update(user="ada") or "")
    app.add_url_rule("/logout", "logout", lambda: flask.session.clear() or "")
    app.add_url_rule("/page", "page", lambda: flask.session.get("user", "nobody"))
    return app.test_client()


def test_a_cleared_limiter_expires_and_a_logout_holds(sides):
    limit, users = limits.parse("3/hour"), [f"user{number}" for number in range(20)]
    clearing, hitting = [FixedWindowRateLimiter(storage_from_string(url)) for url in sides.urls(0)]
    assert all(clearing.hit(limit, user) for user in users)
    majority, minority = map(browser_for, sides.urls())
    majority.get("/login")
    minority.set_cookie("session", majority.get_cookie("session").value)
    assert minority.get("/page").text == "ada"
    with sides.partitioned():
        for user in users:
            hitting.hit(limit, user)
            clearing.clear(limit, user)
        assert majority.get("/logout").status_code == 200
        assert minority.get("/page").status_code == 500
    assert minority.get("/page").text == "nobody"
    with redis.Redis.from_url(sides.urls(0)[0]) as client:
        assert [client.ttl(key) > 0 for key in client.scan_iter("LIMITS*")] == [True] * len(users)


class Worker(rq.SimpleWorker):
    def _install_signal_handlers(self):
        """It runs in the process of pytest, which needs its own."""


@pytest.mark.stock("node", "bullmq")
def test_bullmq_and_rq_refuse_jobs_on_the_minority_side_and_run_all_others(sides, tmp_path):
    queues = [rq.Queue(connection=redis.Redis.from_url(url)) for url in sides.urls()]
    first = queues[0].enqueue("math.sqrt", 4)
    with running_program("partition_bullmq.cjs", tmp_path) as bullmq:

        def tell_bullmq(verb, side, name=""):
            bullmq.write(f"{verb} {sides.urls()[side]} {name}")
            return bullmq.read()

        assert tell_bullmq("add", 1, "before") == "added"
        with sides.partitioned():
            assert tell_bullmq("add", 0, "majority") == "added"
            assert "NOQUORUM" in tell_bullmq("add", 1, "minority")
            assert Worker(queues[:1], connection=queues[0].connection).work(burst=True)
            with pytest.raises(redis.ResponseError, match="NOQUORUM"):
                queues[1].enqueue("math.sqrt", 9, depends_on=first.id)
        assert tell_bullmq("add", 1, "minority") == "added"
        assert tell_bullmq("work", 1) == "before majority minority"
    dependent = queues[1].enqueue("math.sqrt", 9, depends_on=first.id)
    assert Worker(queues[1:], connection=queues[1].connection).work(burst=True)
    assert (first.return_value(), dependent.return_value()) == (2, 3)


def test_a_chord_of_celery_ends_although_a_part_has_ended_on_the_minority_side(sides, tmp_path):
    urls = dict(zip(("majority", "minority"), sides.urls(), strict=True))

    def worker(side):
        return running_program("partition_celery.py", tmp_path, REDIS_URL=urls[side], SIDE=side)

    def have_parts(event):
        return all((tmp_path / f"{event}-{side}").exists() for side in urls)

    with ExitStack() as stack:
        stack.enter_context(worker("majority"))
        first = stack.enter_context(worker("minority"))
        wait_until("both parts have begun", lambda: have_parts("began"))
        with sides.partitioned():
            (tmp_path / "go").touch()
            wait_until("both parts have ended", lambda: have_parts("ended"))
            wait_until("the worker of the minority side exits", first.has_exited)
        # Its supervisor starts it again.
        stack.enter_context(worker("minority"))
        callback = tmp_path / "callback"
        assert (
            wait_until("the callback runs", lambda: callback.exists() and callback.read_text()) == "majority minority"
        )
