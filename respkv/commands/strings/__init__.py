"""Commands on strings.

`basic` has GET, SET and their variants, and `counters` has INCR and its variants.
`bitmaps` and `hyperloglogs` give strings a special meaning. `lcs` has LCS.
"""
