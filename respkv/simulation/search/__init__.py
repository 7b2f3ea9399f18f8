"""The search indexes of mixed seeds: their clients, a model, and the checks.

`naive_search`     random schemas, documents and queries, and their answers from a look at every document
`naive_places`     the same as `naive_search`, for GEO fields
`searches`         clients that write documents, ask indexes, and create, drop and flush them
`search_story`     what they did, and which states of a document a query may see
`search_promises`  the checks of what queries returned
`search_walks`     clients that read indexes through cursors, and the checks of their rows
`search_at_rest`   the checks of definitions, answers and indexes at rest
"""
