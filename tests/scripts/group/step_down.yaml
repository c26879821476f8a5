title: A leader without a majority leads until it is made to step down
story: |
  Only a leader confirms that it leads, and it does so even without a majority. It then holds a
  write for as long as it takes. When its term is raised, it fails that write, whose outcome is
  unknown. A request to step down that reaches a follower does not disturb the leader.
steps:
  - [start a bootstrap, up]
  - [call a, ""]
  - [leader, a]
  - [start b join, up]
  - [start c join, up]
  - [write 1, acknowledged]
  - [confirm b a, "yes"]
  - [confirm a b, "no"]
  - [demote b, ""]
  - [leader soon, a]
  - [stop b, stopped]
  - [stop c, stopped]
  - [submit 2, ""]
  - [wait 2, ""]
  - [answer soon, waiting]
  - [leader soon, a]
  - [confirm a a, "yes"]
  - [demote a, ""]
  - [answer, unknown]
  - [leader soon, none]
  - [confirm a a, "no"]
