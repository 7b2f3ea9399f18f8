"""The program that `respkv compile` runs on a copy of the sources. Nodes never import this package.

Optimizing C takes four times as long as compiling it plainly, and most functions run rarely. So a short training run
finds the functions that do the work, and the C compiler optimizes only those.

`__main__`  runs mypyc, the training and the C compiler
`training`  profiles commands and seeds on a simulated cluster
`units`     regroups mypyc's C into one hot and several cold translation units
"""
