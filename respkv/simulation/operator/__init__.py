"""Seeds with `--operator`: right and wrong actions on the files and users of nodes.

`operator_scenario`  what a seed means with `--operator`
`operator_desk`      the operator's machines, and what they show to a client
`operator_run`       the operator's right and wrong actions
`operator_access`    commands for one user that race or are missed, and the checks of its open connections
`operator_promises`  what the operator has asked for, and the checks of what nodes show
"""
