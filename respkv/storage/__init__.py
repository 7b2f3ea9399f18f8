"""What a node stores: its records in memory, and the formats of its log and its tables. Pure, except for `disk/`.

`disk/`               the files themselves: the commit log, RocksDB and the data directory
`store`               the records in memory
`store_loading`       brings rows of the tables into the store
`store_unloading`     removes records from memory that the tables have
`store_flushing`      applies FLUSHALL and FLUSHDB to the store
`changes`             the feed that tells listeners which records have changed
`discards`            corrects the log when a merge has discarded an expired copy
`open_collections`    the collections in memory that are open, so that they can be changed
`stored_collections`  how the tables hold the large collections
`collection_freeze`   the rows that a freeze writes for large collections
`garbage`             frees dropped records and elements little by little
`paged_rows`          large collections in the tables: a root, pages and sections
`section_cache`       the stored sections that are in memory, and reading the others
`dropped_rows`        deletes the sections to which no root refers
`section_rows`        large collections in the tables before format 8
`key_counts`          counts of the keys in memory and in the tables
`large_keys`          remembers which keys are the largest
`timetables`          the keys that expire, in the order of their times
`overdue`             counts the collections that have expired and cannot be deleted yet
`cold_reapable`       the names of tombstones and the like that are only in the tables
`hints`               keys that have to be sent to other nodes
`hash_trees`          hashes of all records, with which two replicas find their differences
`tree_changes`        which keys the hash trees have yet to take in
`dirty_keys`          which keys the tables lack
`cached_rows`         reads rows within a turn, if that needs no disk
`direct_rows`         writes and deletes the rows of moving partitions without bringing them into memory
`residency`           whether all records are in memory, and which ones may leave it
`reference_bits`      which records were used, and stay in memory longer
`load_queue`          requests that wait for records from the tables
`long_rows`           the sizes of long records that are only in the tables
`freeze`              rows on their way from memory to the tables
`newest_stamp`        the row that tells a start the newest stamp of the tables
`log_format`          the bytes of the log
`row_keys`            the keys of their rows
`copies`              decides whether a directory is a copy
`small_files`         names of small files
"""
