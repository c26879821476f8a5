title: Each start that hangs gets twice the time of the one before
story: |
  A start that hangs looks like one with a long log to apply. So the first is ended after 8 s, the
  second after 16 s, and the third only after 32 s, long after the fault is over. The fourth serves.
lasts: 30s
workload:
  - {database: shop/orders, at: 5s, writes: 1}
faults:
  - {hang: start, at: 0, times: 3}
expect:
  - {seen: wake failed, at: 14s, times: 1}
  - {seen: wake failed, at: 28s, times: 1}
  - {seen: wake failed, times: 2}
