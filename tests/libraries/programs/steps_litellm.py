"""LiteLLM: its semantic cache answers a similar question. It hides errors, so only a hit shows that it works."""

import litellm
from fake_embeddings import embed
from litellm.caching.caching import Cache


class FakeProvider(litellm.CustomLLM):
    def embedding(self, model, input, model_response, **_):  # noqa: A002 - LiteLLM names it so
        texts = [input] if isinstance(input, str) else input
        model_response.data = [
            {"embedding": embed(text), "index": n, "object": "embedding"} for n, text in enumerate(texts)
        ]
        return model_response


def ask(question, *, model_says):
    messages = [{"role": "user", "content": question}]
    return litellm.completion(model="gpt-4o", messages=messages, mock_response=model_says).choices[0].message.content


def run(url):
    litellm.custom_provider_map = [{"provider": "fake", "custom_handler": FakeProvider()}]
    litellm.utils.custom_llm_setup()
    litellm.cache = Cache(
        type="redis-semantic",
        redis_url=url,
        similarity_threshold=0.8,
        ttl=600,
        redis_semantic_cache_embedding_model="fake/words",
    )
    assert ask("What is the capital of France?", model_says="Paris") == "Paris"
    assert ask("What actually is the capital of France?", model_says="not cached") == "Paris"
    assert ask("How tall are giraffes?", model_says="Five metres") == "Five metres"
