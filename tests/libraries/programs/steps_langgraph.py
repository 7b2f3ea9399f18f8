"""langgraph-checkpoint-redis: the checkpoints of a graph that is interrupted, and the store."""

import asyncio  # noqa: TID251 - a client of respkv may run under it
import operator
from typing import Annotated, TypedDict

from fake_embeddings import DIMENSIONS, embed_all
from langgraph.checkpoint.redis import RedisSaver
from langgraph.checkpoint.redis.aio import AsyncRedisSaver
from langgraph.checkpoint.redis.shallow import ShallowRedisSaver
from langgraph.graph import START, StateGraph
from langgraph.store.redis import RedisStore
from langgraph.types import Command, interrupt

TEXTS = ["dogs chase balls", "cats purr softly", "stock markets fell"]
WHOLE = {"log": ["start", "draft", "approved"]}


class State(TypedDict):
    log: Annotated[list[str], operator.add]


def graph_with(saver):
    builder = StateGraph(State)
    builder.add_node("draft", lambda _: {"log": ["draft"]})
    builder.add_node("review", lambda _: {"log": [interrupt("approve?")]})
    return builder.add_edge(START, "draft").add_edge("draft", "review").compile(checkpointer=saver)


def use_checkpoints(url, saver_class, steps):
    thread = {"configurable": {"thread_id": f"thread-{saver_class.__name__}"}}
    with saver_class.from_conn_string(url) as saver:
        saver.setup()
        assert graph_with(saver).invoke({"log": ["start"]}, thread)["__interrupt__"][0].value == "approve?"
    with saver_class.from_conn_string(url) as saver:
        saver.setup()
        graph = graph_with(saver)
        assert graph.get_state(thread).next == ("review",)
        assert graph.invoke(Command(resume="approved"), thread) == WHOLE
        assert [each.metadata["step"] for each in graph.get_state_history(thread)] == steps
        saver.delete_thread(thread["configurable"]["thread_id"])
        assert list(graph.get_state_history(thread)) == []


async def use_checkpoints_with_asyncio(url):
    thread = {"configurable": {"thread_id": "thread-async"}}
    async with AsyncRedisSaver.from_conn_string(url, ttl={"default_ttl": 10, "refresh_on_read": True}) as saver:
        graph = graph_with(saver)
        await graph.ainvoke({"log": ["start"]}, thread)
        assert await graph.ainvoke(Command(resume="approved"), thread) == WHOLE
        assert [each.metadata["step"] async for each in graph.aget_state_history(thread)] == [2, 1, 0, -1]


def use_store(url):
    memories = ("memories", "ada")
    with RedisStore.from_conn_string(url, index={"dims": DIMENSIONS, "embed": embed_all, "fields": ["text"]}) as store:
        store.setup()
        for number, text in enumerate(TEXTS):
            store.put(memories, f"m-{number}", {"text": text})
        store.put(("memories", "bob"), "m-0", {"text": "cats purr"})
        assert store.get(memories, "m-0").value == {"text": TEXTS[0]}
        assert [each.key for each in store.search(memories, query="cats purr", limit=1)] == ["m-1"]
        # It finds the old value with a query. If that missed it, the key would be there twice.
        store.put(memories, "m-0", {"text": "birds sing"})
        found = sorted((each.key, each.value["text"]) for each in store.search(memories))
        assert found == [("m-0", "birds sing"), ("m-1", TEXTS[1]), ("m-2", TEXTS[2])]
        assert sorted(store.list_namespaces(prefix=("memories",))) == [memories, ("memories", "bob")]
        store.delete(memories, "m-0")
        assert store.get(memories, "m-0") is None


def run(url):
    use_checkpoints(url, RedisSaver, [2, 1, 0, -1])
    use_checkpoints(url, ShallowRedisSaver, [2])
    asyncio.run(use_checkpoints_with_asyncio(url))
    use_store(url)
