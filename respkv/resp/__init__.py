"""The Redis protocol, RESP2 and RESP3.

`reader` parses the requests of one connection, with limits and Redis's error texts.
`pipeline` is its fast path for small, complete commands.
`writer` encodes replies.
`budget` bounds the memory of a reply or a result while it is built.
`replies` checks whether bytes are a complete reply.
`reply_stream` decodes the replies of a server for the command line
`numbers` parses numbers as strictly as Redis, and has the arithmetic of INCRBYFLOAT.
`glob` matches Redis's patterns (KEYS, SCAN MATCH, CONFIG GET) without regular expressions.
"""
