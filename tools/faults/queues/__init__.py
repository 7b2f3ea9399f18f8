"""The applications of `tools/libraries.py`. Their workers have no setting but `REDIS_URL`.

`celery_jobs`, `rq_jobs` and `bullmq_jobs.cjs` add numbered jobs and check their results. They stop when the working
directory has a file `stop`, and then print the number of jobs. `runs` logs each run of a job outside the database.
"""
