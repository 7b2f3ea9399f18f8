"""The classes that hold the elements of each data type, and the code that only one type needs.

`lists`            the part of a list, and the places of its elements
`sorted_sets`      the part of a sorted set, and its scores; `ranking` has the members in their order
`streams`          the part of a stream; `entry_ids` and `consumer_groups` belong to it
`deadlines`        the parts of a hash and a set, and the hidden ones that say when their elements expire
`unexpired`        a hash or a set without its expired elements, as commands see and change it
`receipt_part`     the hidden part that holds receipts
`unions`           the cells of bitmaps and HyperLogLogs, whose concurrent values are united
`filters`          the part of a Bloom filter; `filter_layers` has the sizes of its layers, and the bits of an item

Interpretations of strings and scores:

`bitmaps`       the bits of strings, and numbers of any size in them
`hyperloglog`   estimates of how many different elements were added
`subsequences`  what two strings have in common
`geohash`       places as scores, and the ranges of scores for a search
"""
