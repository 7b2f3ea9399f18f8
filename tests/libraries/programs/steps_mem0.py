"""mem0: memories of two users. It drops and creates its index whenever a program starts."""

from fake_embeddings import DIMENSIONS, embed
from mem0 import Memory
from mem0.embeddings.base import EmbeddingBase

TEXTS = ["dogs chase balls", "cats purr softly", "stock markets fell"]
ADA = {"user_id": "ada"}


class FakeEmbedding(EmbeddingBase):
    def embed(self, text, memory_action=None):
        return embed(text)


def connect(url):
    # The clients of these models are created, and never called.
    unused = {"provider": "openai", "config": {"api_key": "none"}}
    store = {"collection_name": "mem0", "embedding_model_dims": DIMENSIONS, "redis_url": url}
    memory = Memory.from_config(
        {"vector_store": {"provider": "redis", "config": store}, "llm": unused, "embedder": unused}
    )
    memory.embedding_model = FakeEmbedding()
    return memory


def texts(reply):
    return [each["memory"] for each in reply["results"]]


def run(url):
    memory = connect(url)
    ids = [memory.add(text, infer=False, metadata={"kind": "fact"}, **ADA)["results"][0]["id"] for text in TEXTS]
    memory.add("cats purr", user_id="bob", infer=False)
    best = memory.search("cats purr", filters=ADA)["results"][0]
    assert (best["memory"], best["metadata"]["kind"]) == (TEXTS[1], "fact")
    # `search` does without this part if it fails.
    assert [each.id for each in memory.vector_store.keyword_search("chasing dogs", filters=ADA)] == ids[:1]
    memory.update(ids[0], "birds sing")
    assert memory.get(ids[0])["memory"] == "birds sing"
    assert texts(memory.search("birds", filters=ADA, top_k=1)) == ["birds sing"]
    memory.delete(ids[2])

    memory = connect(url)
    assert sorted(texts(memory.get_all(filters=ADA))) == ["birds sing", TEXTS[1]]
    memory.delete_all(**ADA)
    assert texts(memory.get_all(filters=ADA)) == []
    assert texts(memory.get_all(filters={"user_id": "bob"})) == ["cats purr"]
    memory.vector_store.delete_col()
