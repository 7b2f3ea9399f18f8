"""The calls into native libraries that `leaks.py` repeats. Where respkv wraps a library, they use its wrapper.

`libraries` lists them, and `paths` says what a path is. `tables` has the paths of rocksdict, `scripts` those of lupa,
`encodings` those of parsers, checksums and compression, `search` those of numpy and PyStemmer, and `connections` those
of TLS and S3.
"""
