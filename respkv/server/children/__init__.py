"""The child processes of a node. The node imports only `launch`; the other modules run in the child.

`launch`    starts a child process, and collects its output
`child`     sets up a child: its title, its priority, and its exit when the node dies
`snapshot`  writes the RDB file for SAVE, BGSAVE and SYNC
`share`     builds this node's share of a backup
`shipper`   uploads the commit log and the tables to the archive
"""
