"""What the fork server imports, in the order of `respkv server`. No other process may import this file."""

from __future__ import annotations

import gc
import importlib

from respkv.compilation import load_compiled

load_compiled()
importlib.import_module("respkv.server.main")
# Otherwise the first collection of each node would copy nearly all pages that it shares with the fork server.
gc.collect()
gc.freeze()
