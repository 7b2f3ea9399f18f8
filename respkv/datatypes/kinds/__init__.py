"""One class for each data type, with everything that the rest of respkv needs to know about the type. Pure.

`base` defines the interface of these classes, and `table` lists all of them.

`strings`, `hashes`, `sets`, `sorted_sets`, `lists`, `streams`, `filters` and `documents` have the types that clients
see, and `hidden` has receipts and deadlines. `expirable` has what hashes and sets share.
docs/internals/extending.md says how to add one.
"""
