"""Seeds with `--gray` or `--waking`: one node is half alive, paused or cut off.

`gray_scenario`    what a seed means with `--gray`, and what is promised during each fault
`gray_faults`      faults that leave a node half alive: dead connections, packet loss, pauses, wrong clocks
`late_commands`    a fault that delays forwarded commands, or loses their replies
`gray_probes`      clients that record for how long their keys are not served
`gray_results`     the checks of their errors, counters and jobs
`gray_run`         the course of such a seed, and its checks
`waking_scenario`  what a seed means with `--waking`: a node is paused or cut off
`waking`           its clients, which give up, close at once or keep sending, and their checks
"""
