"""JSON documents.

`texts`      JSON as clients send and get it, and its limits
`selectors`  the parts of a path, and how they find values
`paths`      parses paths, with and without `$`
"""
