"""What earlier releases offered, and today's commands do not show by themselves.

`fields` has fields of replies, and `subcommands` has subcommands.
"""
