"""What the handlers of several types use.

`options` parses options, `expiry` times to live, and `scan_options` those of SCAN and its like.
`cursors` converts between their cursors and positions.
`elements` reads and removes the elements of collections. `version` has the version of Redis that clients are told.
`element_expiry` does the work of the commands that let fields and members expire.
`gathering` refuses commands that need more of a collection than fits in memory.
`modules` has the modules that they are told.
`ports` knows which nodes have the ports with one mode, and which stand in for the others.
"""
