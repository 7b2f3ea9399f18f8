"""Hashes, sets, sorted sets, lists, streams, counters, JSON documents and Bloom filters in memory, as CRDTs.

`elements`       cells, their sections, and the writes that a copy has seen
`types`          the parts that commands read and change
`json`           JSON texts, paths and documents
`rdb`            Redis's RDB format, for DUMP payloads and snapshot files
`kinds`          one class for each type, and the table of all
`collection`     one copy of a key: changes, deltas, merging, and its bytes
`comparison`     finds the differences between two copies of a large collection
`folding`        replaces the totals of dead leaders by their sum
`packed`         the most frequent changes of small collections, without opening them
`packed_totals`  the same for a counter that several leaders increment
`packed_hashes`  the same for the fields of a small hash
`validity`       checks collections that come from other nodes
`dumps`          values as DUMP returns them
"""
