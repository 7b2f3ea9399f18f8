"""redisvl: an index over hashes and one over JSON, the semantic cache, message history, and the router."""

from array import array

from fake_embeddings import DIMENSIONS, distance, embed
from redisvl.extensions.cache.llm import SemanticCache
from redisvl.extensions.message_history import MessageHistory, SemanticMessageHistory
from redisvl.extensions.router import Route, SemanticRouter
from redisvl.index import SearchIndex
from redisvl.query import CountQuery, FilterQuery, RangeQuery, TextQuery, VectorQuery
from redisvl.query.filter import Geo, GeoRadius, Num, Tag, Text
from redisvl.utils.vectorize import CustomVectorizer

JOBS = ["dogs chase balls", "cats purr softly", "stock markets fell"]
VECTORIZER = CustomVectorizer(embed)


def use_index(url, storage, algorithm):
    vectors = {"dims": DIMENSIONS, "distance_metric": "cosine", "algorithm": algorithm, "datatype": "float32"}
    schema = {
        "index": {"name": f"staff-{storage}", "prefix": f"staff-{storage}", "storage_type": storage},
        "fields": [
            {"name": "user", "type": "tag"},
            {"name": "job", "type": "text"},
            {"name": "age", "type": "numeric", "attrs": {"sortable": True}},
            {"name": "office", "type": "geo"},
            {"name": "embedding", "type": "vector", "attrs": vectors},
        ],
    }
    index = SearchIndex.from_dict(schema, redis_url=url, validate_on_load=True)
    assert not index.exists()
    index.create(overwrite=True)
    pack = list if storage == "json" else lambda vector: array("f", vector).tobytes()
    staff = [{"user": f"u-{n}", "job": job, "age": 20 + n, "embedding": pack(embed(job))} for n, job in enumerate(JOBS)]
    staff = [each | {"office": f"{10 + n},59.9"} for n, each in enumerate(staff)]
    assert len(index.load(staff, id_field="user")) == 3

    def users(query):
        return [each["user"] for each in index.query(query)]

    (best,) = index.query(VectorQuery(embed("cats purr"), "embedding", ["user"], num_results=1))
    assert best["user"] == "u-1"
    assert abs(float(best["vector_distance"]) - distance("cats purr", JOBS[1])) < 1e-5
    others = (Tag("user") != "u-1") & (Num("age") > 20)
    assert users(VectorQuery(embed("cats purr"), "embedding", ["user"], filter_expression=others)) == ["u-2"]
    assert users(RangeQuery(embed("dogs chase"), "embedding", ["user"], distance_threshold=0.4)) == ["u-0"]
    assert users(FilterQuery(Text("job") % "purr*", ["user"])) == ["u-1"]
    circle = GeoRadius(10.4, 59.9, 50, "km")
    assert sorted(users(FilterQuery(Geo("office") == circle, ["user"]))) == ["u-0", "u-1"]
    assert users(FilterQuery(Geo("office") != circle, ["user"])) == ["u-2"]
    assert users(TextQuery("the market", "job", return_fields=["user"])) == ["u-2"]
    assert index.query(CountQuery(Num("age") >= 21)) == 2
    pages = index.paginate(FilterQuery(Num("age") > 0, ["user"], sort_by="age"), page_size=2)
    assert [[each["user"] for each in page] for page in pages] == [["u-0", "u-1"], ["u-2"]]
    assert index.fetch("u-0")["job"] == JOBS[0]
    assert index.name in index.listall()
    assert SearchIndex.from_existing(index.name, redis_url=url).schema.field_names == index.schema.field_names
    assert index.clear() == 3
    assert index.info()["num_docs"] == 0
    index.delete()
    assert not index.exists()


def use_cache(url):
    def connect():
        return SemanticCache(name="answers", redis_url=url, vectorizer=VECTORIZER, distance_threshold=0.2, ttl=600)

    connect().store(prompt="What is the capital of France?", response="Paris", metadata={"country": "fr"})
    # The second one compares its schema with that of FT.INFO.
    cache = connect()
    (hit,) = cache.check(prompt="What actually is the capital of France?")
    assert (hit["response"], hit["metadata"]) == ("Paris", {"country": "fr"})
    assert cache.check(prompt="How tall are giraffes?") == []
    cache.clear()
    assert cache.check(prompt="What is the capital of France?") == []
    cache.delete()


def use_history(url):
    messages = [{"role": role, "content": job} for role, job in zip(("user", "llm", "user"), JOBS, strict=True)]
    plain = MessageHistory(name="tutor", redis_url=url)
    semantic = SemanticMessageHistory(name="mentor", redis_url=url, vectorizer=VECTORIZER, distance_threshold=0.4)
    for history in (plain, semantic):
        for message in messages:
            history.add_message(message)
        history.add_message({"role": "user", "content": "cats purr"}, session_tag="another-session")
        assert history.get_recent(top_k=2, as_text=True) == JOBS[1:]
        history.drop()
        assert history.get_recent(as_text=True) == JOBS[:2]
    assert semantic.get_relevant("cats purr", as_text=True) == [JOBS[1]]
    plain.delete()
    semantic.delete()


def use_router(url):
    routes = [
        Route(name="pets", references=JOBS[:2], distance_threshold=0.5),
        Route(name="money", references=JOBS[2:], distance_threshold=0.5),
    ]
    router = SemanticRouter(name="topics", routes=routes, vectorizer=VECTORIZER, redis_url=url)
    match = router("cats purr")
    assert match.name == "pets"
    assert abs(match.distance - distance("cats purr", JOBS[1])) < 1e-5
    assert router("aliens exist").name is None
    both = router.route_many("cats purr softly, stock markets fell, fell", max_k=2)
    assert [each.name for each in both] == ["money", "pets"]
    router.delete()


def run(url):
    use_index(url, "hash", "flat")
    use_index(url, "json", "hnsw")
    use_cache(url)
    use_history(url)
    use_router(url)
