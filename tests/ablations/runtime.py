"""Ten bugs of the runtime from the changelog, which its simulation should find.

They were chosen before the simulation was written.

1. One failed disk write could apply a write twice.
2. A fork that slept for longer than ``history.keep`` could not wake.
3. A backup lacked acknowledged writes while the status showed no lag.
4. ``restore --at`` returned the wrong state if one machine's clock was wrong.
5. An eviction to the bucket reset the cursors of the change feed.
6. Each write to a followed database left a file on every node.
7. History outlived ``history.keep`` if a database had few writes and never hibernated.
8. A deleted row stayed in the Raft log of a hibernating replica for ever.
9. ``history.evict_after`` never evicted if the nodes restarted more often than that.
10. Machines that were restored from snapshots ruined the backup.
"""
