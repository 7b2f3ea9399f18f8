"""What a node stores: its records in memory, and the formats of its log and its tables. Pure, except for `disk/`.

Terms: the *tables* are RocksDB, and a *row* is one of its entries. A *freeze* writes the changed records to the tables.
A *cold* record is only on disk. A *flush* is FLUSHALL or FLUSHDB. The *startup scan* counts all rows after a
start. A *turn* is one iteration of the event loop. To *reap* a tombstone is to purge it.

`disk/`               the files themselves: the commit log, RocksDB and the data directory
`store`               the records in memory
`store_loading`       loads records from the tables into memory
`store_unloading`     drops records from memory once the tables have them
`store_flushing`      applies FLUSHALL and FLUSHDB to the store
`changes`             the feed that tells listeners which records have changed
`discards`            corrects the log when a merge has discarded an expired copy
`open_collections`    the collections in memory that are open, so that they can be changed
`stored_collections`  how the tables hold the large collections
`collection_freeze`   the rows that a freeze writes for large collections
`garbage`             frees dropped records and elements incrementally
`paged_rows`          large collections in the tables: a root, pages and sections
`section_cache`       caches the sections of large collections, and reads them from the tables
`dropped_rows`        deletes the sections to which no root refers
`section_rows`        large collections in the tables before format 8
`key_counts`          counts of the keys in memory and in the tables
`large_keys`          remembers which keys are the largest
`timetables`          the keys that expire, ordered by expiry time
`overdue`             counts the collections that have expired and cannot be deleted yet
`cold_reapable`       the keys of tombstones and other reapable records that are only in the tables
`hints`               hinted handoff: the keys that have to be sent to other nodes
`hash_trees`          Merkle trees, with which two replicas find their differences
`tree_changes`        the changes that are not yet applied to the hash trees
`dirty_keys`          the keys whose changes are not yet in the tables
`cached_rows`         reads rows within a turn, if that needs no disk
`direct_rows`         writes and deletes the rows of moving partitions without bringing them into memory
`residency`           whether all records are in memory, and which ones may leave it
`summary`             the counts and hash trees that a clean stop saves for the next start
`unread_totals`       what that summary says about the rows that the startup scan has not read yet
`reference_bits`      marks recently used records, which stay in memory longer
`load_queue`          requests that wait for records from the tables
`long_rows`           the sizes of long records that are only in the tables
`freeze`              rows on their way from memory to the tables
`newest_stamp`        the row that holds the newest stamp in the tables
`partition_bounds`    which partitions a flush may delete from the tables as one range
`dead_space`          decides when the tables are compacted after deletions
`log_format`          the binary format of the commit log
`row_keys`            the format of keys in RocksDB
`copies`              decides whether a data directory is a copy
`small_files`         the names of the files in the directory `state`
"""
