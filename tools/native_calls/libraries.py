"""The native libraries that respkv calls again and again.

setproctitle, ctypes and mmap are missing, because a process calls them only a few times.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

from tools.native_calls import connections, encodings, scripts, search, tables
from tools.native_calls.paths import CallPath

LIBRARIES: dict[str, Callable[[Path], Iterator[CallPath]]] = {
    "rocksdict": tables.rocksdict_paths,
    "lupa": scripts.lupa_paths,
    "msgspec": encodings.msgspec_paths,
    "cbor2": encodings.cbor2_paths,
    "hiredis": encodings.hiredis_paths,
    "xxhash": encodings.xxhash_paths,
    "anycrc": encodings.anycrc_paths,
    "lzf": encodings.lzf_paths,
    "zstandard": encodings.zstandard_paths,
    "librt": encodings.librt_paths,
    "hashlib": encodings.hashlib_paths,
    "numpy": search.numpy_paths,
    "Stemmer": search.stemmer_paths,
    "ssl": connections.ssl_paths,
    "obstore": connections.obstore_paths,
}
"""By the names of their modules. Each gets an empty folder, and a path is valid until the next one is asked for."""
