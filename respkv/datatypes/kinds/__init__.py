"""One class for each type, which answers all that the rest of respkv asks about it. Pure.

`base`   what such a class has to answer
`table`  lists all of them

`strings`, `hashes`, `sets`, `sorted_sets`, `lists`, `streams`, `filters` and `documents` have the types that clients
see, and `hidden` has receipts and deadlines. docs/internals/extending.md says how to add one.
"""
