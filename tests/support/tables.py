"""Tables in a dictionary, for tests that start a node without a disk."""

from xxhash import xxh64_intdigest

from respkv.storage.newest_stamp import NewestStamp


class DictTables:
    """Answers like `Tables`. With `newest`, the tables know their newest stamp."""

    def __init__(self, rows=(), *, newest=None):
        self._rows = {(number, key): record for number, key, record in rows}
        self.newest = NewestStamp(row=None if newest is None else newest.to_bytes(8), watermark=b"")
        self.scanned_count = 0

    def rows(self, first, end):
        return iter([(*place, record) for place, record in sorted(self._rows.items()) if first <= place[0] < end])

    def get_many(self, keys):
        return [self._rows.get(place) for place in keys]

    def scan(self, partition, *, first_hash, rows_max):
        order = sorted((xxh64_intdigest(key), key) for number, key in self._rows if number == partition)
        rest = [(place, key) for place, key in order if place >= first_hash]
        rows = [(key, self._rows[partition, key]) for _, key in rest[:rows_max]]
        self.scanned_count += len(rows)
        return rows, rest[rows_max][0] if len(rest) > rows_max else None

    def get_row(self, partition, key):
        return self._rows.get((partition, key))

    def write(self, batch):
        for number, key, record in batch:
            if record is None:
                self._rows.pop((number, key), None)
            else:
                self._rows[number, key] = record
        return True
