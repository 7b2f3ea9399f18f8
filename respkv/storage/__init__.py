"""What a node stores, in memory and on disk.

`store`               the records in memory. Pure
`store_loading`       brings rows of the tables into the store. Pure
`store_unloading`     removes records from memory that the tables have. Pure
`store_flushing`      applies FLUSHALL and FLUSHDB to the store. Pure
`changes`             the feed that tells listeners which records have changed. Pure
`discards`            corrects the log when a merge has discarded an expired copy. Pure
`open_collections`    the collections in memory that are open, so that they can be changed. Pure
`stored_collections`  how the tables hold the large collections. Pure
`collection_freeze`   the rows that a freeze writes for large collections. Pure
`garbage`             frees dropped records and elements little by little. Pure
`paged_rows`          large collections in the tables: a root, pages and sections. Pure
`section_cache`       the stored sections that are in memory, and reading the others. Pure
`dropped_rows`        deletes the sections to which no root refers. Pure
`section_rows`        large collections in the tables before format 8. Pure
`key_counts`          counts of the keys in memory and in the tables. Pure
`large_keys`          remembers which keys are the largest. Pure
`timetables`          the keys that expire, in the order of their times. Pure
`overdue`             counts the collections that have expired and cannot be deleted yet. Pure
`cold_reapable`       the names of tombstones and the like that are only in the tables. Pure
`hints`               keys that have to be sent to other nodes. Pure
`hash_trees`          hashes of all records, with which two replicas find their differences. Pure
`tree_changes`        which keys the hash trees have yet to take in. Pure
`dirty_keys`          which keys the tables lack. Pure
`cached_rows`         reads rows within a turn, if that needs no disk. Pure
`direct_rows`         writes and deletes the rows of moving partitions without bringing them into memory. Pure
`residency`           whether all records are in memory, and which ones may leave it. Pure
`reference_bits`      which records were used, and stay in memory longer. Pure
`load_queue`          requests that wait for records from the tables. Pure
`long_rows`           the sizes of long records that are only in the tables. Pure
`freeze`              rows on their way from memory to the tables. Pure
`newest_stamp`        the row that tells a start the newest stamp of the tables. Pure
`log`                 the commit log: append, sync and delete
`log_format`          the bytes of the log. Pure
`log_recovery`        reads the log when a node starts
`mark`                how far the log is durable
`tables`              the sorted tables in RocksDB
`row_keys`            the keys of their rows. Pure
`tables_salvage`      copies what can be read of damaged tables
`directory`           the data directory: lock, small files, log and tables
`holds`               links that keep log and tables for a backup or the archive
`format_file`         the small file that names the format of a directory
`copies`              decides whether a directory is a copy. Pure
`identity_file`       the small file that tells a directory from its copies
`small_files`         names of small files. Pure
`files`               replacing files in one step, locking a directory
"""
