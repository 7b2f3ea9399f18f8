"""Commands on sorted sets.

`basic` has those on single members, `ranges` those on ranges, and `algebra` unions, intersections and differences.
`geo` stores places in a sorted set, and `geo_searches` finds them. `slices` removes a range that is too large for
one step.
"""
