"""Hashes, sets, sorted sets, lists, streams and counters in memory, and the arithmetic of special strings and scores.

`causal_context`   which writes a copy has seen
`cells`            the entries under one name, and numbers that several leaders have incremented
`sections`         the cells of one type, which are divided once they are many or long
`receipts`         how much of each total a deletion has removed
`names`            random names of one type, and scans through all of them
`ranking`          the members of a sorted set in their order
`entry_ids`        the IDs of the entries of a stream
`parts`            the elements of one type, and the delta of their changes
`lists`            the part of a list, and the places of its elements
`sorted_sets`      the part of a sorted set, and its scores
`streams`          the part of a stream
`receipt_part`     the hidden part that holds receipts
`deadlines`        the part of a hash, and the hidden one that says when its fields expire
`kinds`            which part each type has, and which type clients see
`consumer_groups`  the consumer groups of a stream
`unions`           the cells of bitmaps and HyperLogLogs, whose concurrent values are united
`collection`       one copy of a key: changes, deltas, merging, and its bytes
`fields`           a hash without its expired fields, as commands see and change it
`comparison`       what two copies of a large collection lack of each other
`folding`          replaces the totals of dead leaders by their sum
`packed`           the most frequent changes of small collections, without opening them
`packed_totals`    the same for a counter that several leaders increment
`validity`         checks collections that come from other nodes

`rdb` has values as DUMP returns them, and the files of Redis.

What strings and scores stand for:

`bitmaps`       the bits of strings, and numbers of any size in them
`hyperloglog`   estimates of how many different elements were added
`subsequences`  what two strings have in common
`geohash`       places as scores, and the ranges of scores for a search
"""
