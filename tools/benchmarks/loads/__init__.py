"""`tools/benchmark.py --loads`: what the requests of real programs cost. Most figures have a goal.

`table` has the options and the names of the rows. `bench` starts servers and measures their processor time.
`mixes` and `patterns` say what each load sends. `dialogues` plays those whose requests depend on replies.
The rows: `beside_valkey` has processor time, latency and memory, `cliffs` what a feature costs the commands that do not
use it, `capacity` figures for sizing machines, `sizes` clusters of up to 32 nodes, and `libraries` runs `celery_jobs`
and `bullmq_jobs.cjs`. `change_stream` has the cost of reporting keys.
"""
