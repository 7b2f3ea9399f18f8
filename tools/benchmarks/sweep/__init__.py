"""`tools/benchmark.py --sweep`: the CPU time of every command at two sizes, beside Valkey.

`calls` defines a case and sends its commands. `keys` has the data that cases work on.
`data_cases` has the cases of the data types. `server_cases` has the others, and says why some commands have none.
`meter` starts the servers and measures a case. `table` has the options, the goals and the rows.
"""
