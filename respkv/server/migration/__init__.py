"""Opening the directories of earlier formats.

`format_1`  how format 1 differs from format 2, and the conversion of its ring and its shared config. Pure
`steps`     the order in which the files of a directory are replaced, so that a migration can be interrupted
"""
