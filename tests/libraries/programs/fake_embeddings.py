"""Embeddings without a model: texts are near each other if they share words."""

import math
import re
import zlib

DIMENSIONS = 256


def embed(text, **_):
    """Return a vector of length 1."""
    counts = [0.0] * DIMENSIONS
    for word in re.findall(r"\w+", text.lower()) or [""]:
        counts[zlib.crc32(word.encode()) % DIMENSIONS] += 1
    length = math.hypot(*counts)
    return [count / length for count in counts]


def embed_all(texts, **_):
    return [embed(text) for text in texts]


def distance(one, other):
    """Return the cosine distance of two texts."""
    return 1 - sum(a * b for a, b in zip(embed(one), embed(other), strict=True))
