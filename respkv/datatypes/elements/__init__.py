"""The elements of a collection, whatever its type.

`causal_context`  which writes a copy has seen
`cells`           the entries under one name, and numbers that several leaders have incremented
`numbers`         how a type writes those numbers
`units`           what a large collection stores in one row, and pages, which list such units
`packed_units`    finds and changes single elements of a unit without unpacking it
`directory`       finds the unit of a place or of a rank
`sections`        the cells of one type, which are divided once they are many or long
`runs`            makes packed sections from a long record, without decoding all its cells at once
`receipts`        how much of each total a deletion has removed
`names`           random names of one type, and scans through all of them
`parts`           the elements of one type, and the delta of their changes
"""
