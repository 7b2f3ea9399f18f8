"""`respkv import --follow` keeps the cluster equal to a Redis that is in use.

Both sides name the keys that change (`CLIENT TRACKING`). A key that the source names is copied, and a key that was
written in the cluster is compared. So a key is always equal, waiting, or part of a pass over all keys. The end only has
to deal with those that wait, however many keys there are.

`follower`  decides which keys are copied or compared next, and when all have to be compared again
`rest`      copies functions and indexes, and finds what only the cluster has
`mirror`    copies and compares the keys of one database
`equality`  decides whether two values are equal
`source`    keeps up with the masters of the source, and finds the one that has a key
`changes`   listens for the names of keys that change, and holds them until their turn
"""
