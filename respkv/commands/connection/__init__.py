"""Commands on connections.

`basic` has HELLO, AUTH, PING and their like. `client` has CLIENT, and `tracking` its subcommands for caching.
"""
