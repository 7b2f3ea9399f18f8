"""The handlers of commands. `engine` has the table to which they add themselves, and runs them. Pure.

`registry` imports all modules with handlers.

By type: `strings`, `hashes`, `lists`, `sets`, `sorted_sets` and `streams`.
`hash_fields` has the commands on hashes that take the word FIELDS, and let fields expire.
`set_members` has those that let the members of sets expire.
`filters` has those on Bloom filters.
`documents` has the commands on JSON documents, and `search` those on indexes.
`keys` has the commands for keys of any type.
By subject: `scripting`, `transactions`, `pubsub`, `connection`, `server` and `cluster`.
`internal` has the commands that only nodes send to the leaders of keys, and `pops` those for blocking pops.
`legacy` has what earlier releases offered.
`shared` has what several of them use.
"""
