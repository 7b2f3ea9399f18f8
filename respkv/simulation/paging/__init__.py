"""Large collections whose sections leave memory, and the summary of a clean stop.

`paging_scenario`  how seeds draw tiny sections and their faults, and what a seed means with `--paged`
`section_faults`   sections leave memory after each turn, and their reads take time or fail
`stored_units`     reads collections for the checks, without changing what a node has in memory
`summaries`        saves the summary at a clean stop, and compares each installed one with a scan
"""
