"""The format of Redis for DUMP, RESTORE and backups. Pure.

`encoding` reads and writes lengths and strings, and `listpacks` the packed forms of small values.
`values` has what the payloads of several types share, and `streams` converts a stream.
`filters` converts a Bloom filter.
`files` reads and writes whole files, and `layouts` finds where each value in them ends.
`dialects` has what KeyDB and Dragonfly add to the format.
"""
