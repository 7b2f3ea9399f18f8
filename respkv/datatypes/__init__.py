"""Hashes, sets, sorted sets, lists, streams and counters in memory.

`elements`       cells, their sections, and the writes that a copy has seen
`types`          the parts that commands read and change
`json`           JSON texts, paths and documents
`rdb`            the format of Redis for payloads and files
`kinds`          one class for each type, and the table of all
`collection`     one copy of a key: changes, deltas, merging, and its bytes
`comparison`     what two copies of a large collection lack of each other
`folding`        replaces the totals of dead leaders by their sum
`packed`         the most frequent changes of small collections, without opening them
`packed_totals`  the same for a counter that several leaders increment
`packed_hashes`  the same for the fields of a small hash
`validity`       checks collections that come from other nodes
`dumps`          values as DUMP returns them
"""
