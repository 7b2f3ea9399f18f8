"""Seeds with `--regions`.

`region_scenario`  what a seed means with `--regions`
`region_promises`  when other regions must have a write, and the check that a healthy region serves alone
`canaries`         keys that are written once, and checks of their copies, of WAIT, of the lag and of blocked clients
"""
