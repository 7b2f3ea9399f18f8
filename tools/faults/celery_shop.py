"""A Celery app. `CELERY_BROKER_URL` and `CELERY_RESULT_BACKEND` name its nodes."""

from __future__ import annotations

from typing import Any

from celery import Celery

app = Celery("shop")
app.conf.update(
    # Scripts and transactions use several keys, which the hash tag keeps on the same nodes.
    result_backend_transport_options={"global_keyprefix": "{celery}"},
    # With these, a task runs again after 10 to 20 s if its worker has ended.
    broker_transport_options={"global_keyprefix": "{celery}", "visibility_timeout": 10, "unacked_restore_throttle": 1},
    task_acks_late=True,
    # If a node dies, the commands that it was running fail. Without this, workers end then.
    broker_channel_error_retry=True,
)


@app.task
def double(number: int) -> int:
    return 2 * number


@app.task
def total(numbers: list[int]) -> int:
    return sum(numbers)


@app.task(bind=True)
def flaky(task: Any) -> str:
    if task.request.retries < 2:
        raise task.retry(countdown=0)
    return "third time lucky"
