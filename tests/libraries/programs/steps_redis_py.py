"""redis-py: JSON, search and Bloom filters, in its default protocol and in RESP2."""

from array import array

import redis
from fake_embeddings import DIMENSIONS, distance, embed
from redis.commands.search import reducers
from redis.commands.search.aggregation import AggregateRequest, Desc
from redis.commands.search.field import NumericField, TagField, TextField, VectorField
from redis.commands.search.index_definition import IndexDefinition, IndexType
from redis.commands.search.query import Query

USERS = [
    {"name": "Paul John", "age": 42, "city": "London"},
    {"name": "Eden Zamir", "age": 29, "city": "Tel Aviv"},
    {"name": "Paul Zamir", "age": 35, "city": "Tel Aviv"},
]
SENTENCES = ["That is a very happy person", "That is a happy dog", "Today is a sunny day"]


def use_documents(client):
    documents = client.json()
    bell, frame = {"name": "bell", "kg": 0.1}, {"name": "frame", "kg": 9}
    assert documents.set("bike", "$", {"model": "Deimos", "price": 4972, "parts": [bell], "sold": False})
    assert client.type("bike") == "ReJSON-RL"
    assert documents.get("bike", "$.model") == ["Deimos"]
    assert documents.get("bike", ".model") == "Deimos"
    assert documents.numincrby("bike", "$.price", 28) == [5000]
    assert documents.arrappend("bike", "$.parts", frame) == [2]
    assert documents.get("bike", "$.parts[?(@.kg > 1)].name") == ["frame"]
    assert documents.get("bike", "$..name") == ["bell", "frame"]
    assert documents.strappend("bike", " II", "$.model") == [9]
    assert documents.toggle("bike", "$.sold") == [1]
    assert documents.objkeys("bike", "$") == [["model", "price", "parts", "sold"]]
    assert documents.type("bike", "$.price") == ["integer"]
    assert documents.merge("bike", "$", {"colour": "red", "sold": None})
    assert documents.delete("bike", "$.parts[0]") == 1
    assert documents.get("bike") == {"model": "Deimos II", "price": 5000, "parts": [frame], "colour": "red"}
    assert documents.mget(["bike", "no-bike"], "$.price") == [[5000], None]
    assert documents.arrpop("bike", "$.parts") == ['{"name":"frame","kg":9}']
    assert documents.delete("bike") == 1
    assert documents.get("bike") is None


def search_documents(client):
    index = client.ft("idx:users")
    fields = (
        TextField("$.name", as_name="name"),
        TagField("$.city", as_name="city"),
        NumericField("$.age", as_name="age"),
    )
    index.create_index(fields, definition=IndexDefinition(prefix=["user:"], index_type=IndexType.JSON))
    for number, user in enumerate(USERS):
        client.json().set(f"user:{number}", "$", user)
    found = index.search(Query("Paul @age:[30 40]"))
    assert (found.total, found.docs[0].id) == (1, "user:2")
    assert found.docs[0].json == '{"name":"Paul Zamir","age":35,"city":"Tel Aviv"}'
    found = index.search(Query("Pau*").return_field("$.city", as_field="city").sort_by("age"))
    assert [each.city for each in found.docs] == ["Tel Aviv", "London"]
    assert index.search(Query(r"@city:{Tel\ Aviv} -Eden").paging(0, 0)).total == 1
    cities = AggregateRequest("*").group_by("@city", reducers.count().alias("count")).sort_by(Desc("@count"))
    assert index.aggregate(cities).rows == [["city", "Tel Aviv", "count", "2"], ["city", "London", "count", "1"]]
    assert int(index.info()["num_docs"]) == 3
    index.dropindex(delete_documents=True)
    assert client.exists("user:0", "user:1", "user:2") == 0


def search_vectors(client):
    index = client.ft("idx:sentences")
    vectors = VectorField("embedding", "HNSW", {"TYPE": "FLOAT32", "DIM": DIMENSIONS, "DISTANCE_METRIC": "L2"})
    for number, sentence in enumerate(SENTENCES):
        vector = array("f", embed(sentence)).tobytes()
        client.hset(f"sentence:{number}", mapping={"content": sentence, "embedding": vector})
    # This index is created after its documents, and is asked until it has them.
    index.create_index((TextField("content"), vectors), definition=IndexDefinition(prefix=["sentence:"]))
    while float(index.info()["percent_indexed"]) < 1:
        pass
    question = "That is a happy person"
    query = Query("*=>[KNN 2 @embedding $vec AS score]").return_fields("score", "content").sort_by("score")
    found = index.search(query, query_params={"vec": array("f", embed(question)).tobytes()}).docs
    assert [each.content for each in found] == SENTENCES[:2]
    # L2 is squared, which for vectors of length 1 is twice the cosine distance.
    assert abs(float(found[0].score) - 2 * distance(question, SENTENCES[0])) < 1e-5
    index.dropindex(delete_documents=True)


def use_filters(client):
    filters = client.bf()
    assert filters.reserve("models", 0.001, 100)
    assert [filters.add("models", "Smoky Mountain Striker") for _ in range(2)] == [1, 0]
    assert filters.exists("models", "Smoky Mountain Striker")
    assert not filters.exists("models", "Windy City Wippet")
    assert sum(filters.madd("models", *range(150))) == 150
    assert all(filters.mexists("models", *range(150)))
    assert filters.card("models") == 151
    described = filters.info("models")
    assert (described.capacity, described.filterNum, described.insertedNum) == (300, 2, 151)
    assert client.delete("models") == 1


def run(url):
    for options in ({}, {"protocol": 2}):
        with redis.Redis.from_url(url, decode_responses=True, **options) as client:
            for steps in (use_documents, search_documents, search_vectors, use_filters):
                steps(client)
