"""The command line. `respkv --help` lists the commands.

`entry`         the start of every process: hides passwords from `ps`, and runs a node or `app`
`app`           the table of commands, and the options for reaching a node
`server_arguments` tells whether the arguments start a node
`server_options` has the options of redis-server that start no node
`connection`    connects to one node and explains failures
`status`        shows the state of the cluster
`replies`       reads what a node says about itself
`ready`         declares the command that says whether clients should be sent to a node
`probe`         runs it, without libraries
`probe_target`  finds the node for it
`probe_connection` asks that node
`console/`      serves a page that shows the cluster, and metrics for Prometheus
`key`           shows where a key is stored and what each replica holds
`ring_changes`  lets nodes leave, and shows before what would move
`repair`        compares replicas and shows the progress
`importing`     copies the keys of a running Redis into the cluster
`follow/`       keeps copying what changes there, and decides when both sides are equal
`backups`       writes all keys into a file
`restoring`     writes the keys of such a file into the cluster
`archive`       shows and checks an archive
`shipper`       is the process in which a node ships its archive
`snapshot`      is the process in which a node does that for SAVE and BGSAVE
`share`         is the process in which a node builds its share of a backup
`child`         is what these processes do first
`conf`          prints the files for configuration and deployment
`conf_files`    says which these are, and where
`compilation`   compiles the hot files
`extras`        says whether optional libraries are installed, and how to add them
`units`         formats bytes, counts, shares and durations
`output`        prints lines and tables

`importing`, `backups` and `restoring` copy keys. Their parts:
`moments`        reads the data of one moment from the cluster
`archived`       reads it from an archive
`archive_words`  the options that choose data in an archive, and the words for its times and refusals
`going_back`     asks and deletes before such data is restored
`cut_file`       writes such data into a file
`redis_masters`  finds the servers that hold all keys together, and follows slots that move
`redis_databases` finds the databases of a source, and checks those of the cluster
`redis_source`   reads the keys of one server, each with its expiry
`redis_libraries` reads the functions of a source, and keeps those of the cluster equal
`redis_sizes`    estimates what reading a key costs that server, and whether it has room for the reply
`redis_pieces`   reads large lists and strings with short replies
`redis_streams`  does the same for streams
`redis_indexes`  reads the definitions of search indexes, and creates them
`index_extras`   names the aliases, synonyms and other parts of search that no definition carries
`index_words`    rebuilds such a definition from FT.INFO
`redis_target`   writes keys and functions into the cluster
`large_keys`     writes a key in pieces
`interruptions`  lets work clean up before a signal ends the process
`redis_node`     sends batches of commands, and retries those that were refused
`tally`          counts what was copied, and names what was not

`up` runs a local cluster. Its parts:
`local_cluster`  manages the folder with the files of all nodes
`processes`      starts and stops nodes
`slow_link`      puts a delay between regions, and cuts them apart
`forwarder`      is the process of that link
`legacy`         decides when `--restart` starts a node again
`readiness`      checks whether all nodes agree
"""
