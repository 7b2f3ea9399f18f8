"""The commands on JSON documents.

`basic`    JSON.SET, GET, MERGE, DEL and CLEAR
`several`  JSON.MGET and JSON.MSET, whose keys may be in several partitions
`arrays`   the commands on arrays
`scalars`  those on numbers, strings and booleans
`shapes`   those that describe values: JSON.TYPE, OBJKEYS, OBJLEN, RESP and DEBUG
`matches`  finds the values for a command, and replies as the kind of its path demands
`drafts`   collects the changes of a command, and checks the limits before it makes the first one
"""
