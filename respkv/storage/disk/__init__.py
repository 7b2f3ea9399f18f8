"""The files of a node: the commit log, the tables in RocksDB, and the data directory. These calls may block.

`log`            the commit log: append, sync and delete
`log_recovery`   reads the log when a node starts
`mark`           how far the log is durable
`tables`         the sorted tables in RocksDB
`tables_salvage` copies what can be read of damaged tables
`directory`      the data directory: lock, small files, log and tables
`holds`          hard links that keep the log and the tables for a backup or the archive
`format_file`    the small file that holds the format number of a directory
`identity_file`  the small file that distinguishes a directory from its copies
`files`          atomic replacement of files, and the directory lock
"""
