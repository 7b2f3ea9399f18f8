"""The program that `respkv compile` runs on a copy of the sources. Nodes never import this package.

Optimizing C takes four times as long as compiling it plainly, and most functions run rarely. So a training run has
found the functions that do the work, and the C compiler optimizes only those.

`__main__`        runs mypyc and the C compiler
`training`        profiles commands and seeds on a simulated cluster. Developers run it, and commit its result
`stored_profile`  reads and writes that result, `profile.json`
`units`           regroups mypyc's C into hot, warm and cold translation units
"""
