title: A paused leader that campaigns two terms ahead wins the first election
story: |
  The members are stopped for longer than any of Raft's timers. A follower is stopped only if its
  log ends where the leader's does. The leader continues first, and its requests for votes wait for
  the member that continues next. Exactly two terms have passed afterwards, so no vote was split.
heartbeat: 2
steps:
  - [start a bootstrap, up]
  - [leader, a]
  - [start b join, up]
  - [start c join, up]
  - [write 1, acknowledged]
  - [pause c, stopped]
  - [write 2, acknowledged]
  - [pause a, stopped]
  - [pause b, stopped]
  - [behind, c]
  - [wait 5, ""]
  - [resume a campaign, ""]
  - [resume b, ""]
  - [terms, "2"]
  - [write 3, acknowledged]
  - [resume c, ""]
  - [read, "1 2 3"]
  - [behind, none]
