"""Files propose, and the cluster decides: how an edited user or shared directive reaches the cluster. Pure.

`polling`   asks the other members what their files say, whenever this node's differ from the baseline.
`tally`     decides from their answers whether a line is carried out, only agreed on, or has to wait.
`applying`  makes the shared config that follows from the lines that are carried out.
`notices`   tells the log of a start where the files and the cluster differ.

`config.last_start` finds the edits, and `config.baseline` holds what the files last agreed on.
"""
