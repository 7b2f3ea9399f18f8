"""Commands that run Lua.

`scripts` has EVAL and SCRIPT, and `functions` has FCALL and FUNCTION. `pipelines` runs several scripts of one
connection on their leader.
"""
