"""LlamaIndex: an index of documents in `RedisVectorStore`, with a filter. It brings older releases of the clients."""

from fake_embeddings import DIMENSIONS, distance, embed
from llama_index.core import Document, StorageContext, VectorStoreIndex
from llama_index.core.embeddings import BaseEmbedding
from llama_index.core.vector_stores import MetadataFilter, MetadataFilters
from llama_index.vector_stores.redis import RedisVectorStore
from redisvl.schema import IndexSchema

TOPICS = {"dogs chase balls": "pets", "cats purr softly": "pets", "stock markets fell": "money"}
SCHEMA = {
    "index": {"name": "essays", "prefix": "essay"},
    "fields": [
        *({"name": name, "type": "tag"} for name in ("id", "doc_id", "topic")),
        {"name": "text", "type": "text"},
        {"name": "vector", "type": "vector", "attrs": {"dims": DIMENSIONS, "algorithm": "hnsw"}},
    ],
}


class FakeEmbedding(BaseEmbedding):
    def _get_text_embedding(self, text):
        return embed(text)

    def _get_query_embedding(self, query):
        return embed(query)

    async def _aget_query_embedding(self, query):
        return embed(query)


def run(url):
    documents = [
        Document(id_=f"file-{number}", text=text, metadata={"topic": topic}, excluded_embed_metadata_keys=["topic"])
        for number, (text, topic) in enumerate(TOPICS.items())
    ]
    store = RedisVectorStore(schema=IndexSchema.from_dict(SCHEMA), redis_url=url, overwrite=True)
    context = StorageContext.from_defaults(vector_store=store)
    VectorStoreIndex.from_documents(documents, storage_context=context, embed_model=FakeEmbedding())

    again = RedisVectorStore(schema=IndexSchema.from_dict(SCHEMA), redis_url=url)
    index = VectorStoreIndex.from_vector_store(again, embed_model=FakeEmbedding())
    (best,) = index.as_retriever(similarity_top_k=1).retrieve("cats purr")
    assert (best.text, best.metadata) == ("cats purr softly", {"topic": "pets"})
    assert abs(best.score - (1 - distance("cats purr", best.text))) < 1e-5
    pets = index.as_retriever(
        similarity_top_k=3, filters=MetadataFilters(filters=[MetadataFilter(key="topic", value="pets")])
    )
    assert [each.text for each in pets.retrieve("cats purr")] == ["cats purr softly", "dogs chase balls"]
    store.delete("file-1")
    assert [each.text for each in pets.retrieve("cats purr")] == ["dogs chase balls"]
    store.delete_index()
    assert not store.index_exists()
