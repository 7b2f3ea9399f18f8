"""Commands on streams.

`basic` adds, lists and removes entries. `reads` has XREAD and XREADGROUP.
`groups` has the other commands of consumer groups, and `info` has XINFO.
`deletions` has XDELEX and XACKDEL. `references` has the options that they share with XADD and XTRIM.
`changes` appends to change streams.
"""
