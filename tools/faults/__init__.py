"""The parts of `tools/chaos.py` and `tools/libraries.py`.

`scenes` are the faults, `systems` the clusters that suffer them, and `bad_clients` the faults that clients cause.
`ledger` checks what the clients were told. `celery_shop` is a Celery application.
"""
