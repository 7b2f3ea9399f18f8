"""langchain-redis: the vector store, both caches, and the history of a chat."""

from fake_embeddings import DIMENSIONS, distance, embed, embed_all
from langchain_core.embeddings import Embeddings
from langchain_core.globals import set_llm_cache
from langchain_core.language_models import FakeListLLM
from langchain_redis import RedisCache, RedisChatMessageHistory, RedisConfig, RedisSemanticCache, RedisVectorStore
from redisvl.query.filter import Tag

TEXTS = ["dogs chase balls", "cats purr softly", "stock markets fell"]


class FakeEmbeddings(Embeddings):
    def embed_documents(self, texts):
        return embed_all(texts)

    def embed_query(self, text):
        return embed(text)


def use_store(url):
    config = RedisConfig(index_name="news", redis_url=url, metadata_schema=[{"name": "topic", "type": "tag"}])
    store = RedisVectorStore(FakeEmbeddings(), config=config)
    assert store.config.embedding_dimensions == DIMENSIONS
    ids = store.add_texts(TEXTS, [{"topic": topic} for topic in ("pets", "pets", "money")])
    ((best, score),) = store.similarity_search_with_score("cats purr", k=1)
    assert (best.page_content, best.metadata["topic"]) == (TEXTS[1], "pets")
    assert abs(score - distance("cats purr", TEXTS[1])) < 1e-5
    assert [each.page_content for each in store.similarity_search("cats", filter=Tag("topic") == "money")] == TEXTS[2:]
    diverse = store.max_marginal_relevance_search("cats purr", k=2, fetch_k=3)
    assert (len(diverse), diverse[0].page_content) == (2, TEXTS[1])
    assert store.delete([ids[1].removeprefix("news:")])
    assert {each.page_content for each in store.as_retriever().invoke("cats purr")} == {TEXTS[0], TEXTS[2]}
    store.index.delete(drop=True)


def use_cache(cache, repeated):
    set_llm_cache(cache)
    model = FakeListLLM(responses=["Paris", "Five metres", "Still Paris"])
    assert model.invoke("What is the capital of France?") == "Paris"
    assert model.invoke(repeated) == "Paris"
    assert model.invoke("How tall are giraffes?") == "Five metres"
    cache.clear()
    assert model.invoke(repeated) == "Still Paris"
    set_llm_cache(None)


def use_history(url):
    history, other = (RedisChatMessageHistory(session_id=name, redis_url=url) for name in ("user-1", "user-2"))
    history.add_user_message("My dog is ill")
    history.add_ai_message("See a vet")
    other.add_user_message("My dog is well")
    assert [(each.type, each.content) for each in history.messages] == [("human", "My dog is ill"), ("ai", "See a vet")]
    assert [each["content"] for each in history.search_messages("dog")] == ["My dog is ill"]
    history.clear()
    assert (len(history), len(other)) == (0, 1)


def run(url):
    use_store(url)
    use_cache(RedisCache(redis_url=url, ttl=600), "What is the capital of France?")
    use_cache(RedisSemanticCache(FakeEmbeddings(), redis_url=url), "What actually is the capital of France?")
    # In RESP3 it cannot read the reply to FT.INFO once its index exists, also on Redis.
    use_history(f"{url}?protocol=2")
