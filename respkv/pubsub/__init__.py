"""Messages to subscribers, through any node of the cluster. Pure.

`subscriptions`  knows the subscribers of this node, and how many each other node has.
`messages`       delivers a message to the subscribers of this node, and sends it to the nodes that have others.
`tracking`       tells clients when keys change that they may have cached.

A message is delivered at most once, as in Redis: nothing is stored or sent again.
"""
