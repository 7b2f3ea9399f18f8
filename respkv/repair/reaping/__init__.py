"""Purges tombstones, and other metadata that no replica needs any more. The code calls this *reaping*. Pure.

`reaper`         deletes tombstones once all replicas have them. `reap_messages` has its RPCs.
`tombstones`     decides what may be deleted, and explains when that is safe.
`calm`           counts the time in which all members are up, for which tombstones wait.
`shortening`     removes what former leaders have left in collections that are still in use.
"""
