"""`respkv console`: a page that shows the cluster, and its figures for Prometheus.

`web`            answers requests, and checks where they come from
`metrics`        serves the figures alone, for `respkv metrics`
`sampler`        asks all nodes how they are, again and again
`views`          joins what the regions, and the sides of a cut, report
`verdict`        says in one line what is wrong, and whether clients are served
`history`        turns what they count into figures of the last minutes
`events`         finds what has changed between two samples
`slow_commands`  collects the SLOWLOG of all nodes
`top_keys`       asks for the hot and the large keys
`staleness`      predicts what each choice of R and W costs
`traffic`        writes and reads test keys, and counts older values
`controls`       stops, kills and starts the nodes of `respkv up`
`exposition`     formats the figures for Prometheus

The folder `page` holds what the browser gets.
"""
