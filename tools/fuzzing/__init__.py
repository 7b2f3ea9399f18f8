"""The targets of `tools/fuzz.py`, which the tests use too.

`targets` lists them. `formats`, `cluster` and `storage` have those for clients and files, for nodes, and for the log.
`moments` has those for backups, `documents` those for JSON, and `search` the one for queries. `mutations` damages their
inputs, and `checks` says what is demanded of an input that was accepted.
"""
