title: "A process that is stopped is probed no more (P7)"
story: "A wake runs into its deadline between two strong reads. The timer for the next read stayed set\nuntil the process had ended.\n"
seed: 83000086
lasts: 71s
nodes: {count: 5, replication_factor: 3}
workload:
  - {database: a_b/c, at: 29516ms, node: n1, until: 71s, every: 2500ms, writes: 0.0}
  - {database: a_b/c, at: 12050ms, node: n2, until: 71s, every: 1s, writes: 0.7}
  - {database: a_b/c, at: 20286ms, node: n3, until: 71s, every: 1s, writes: 0.7}
  - {database: shop/users, at: 11s, node: n4, until: 48650ms, every: 150ms, writes: 0.7}
  - {database: shop/orders, at: 49393ms, node: n4, until: 71s, every: 5s, writes: 0.0, takes: 2780ms}
  - {database: a_b/c, at: 12895ms, node: n5, until: 71s, every: 1s, writes: 0.0}
  - {database: shop/orders, at: 50284ms, node: n3, until: 71s, every: 700ms, writes: 0.0, takes: 2s, cold: true}
faults:
  - {partition: out, at: {event: Probe, nth: 3}, node: n4, for: 8s, back: 5s, factor: 5, side: [n3, n2, n4]}
  - {wipe: disk, at: {event: woken, after: 1ms}, node: n1, for: 25s, back: 20s, factor: 5}
  - {fill: disk, at: 56045ms, node: n5, for: 8s, back: 0, factor: 50}
  - {wipe: disk, at: 22593ms, node: n1, for: 300ms, back: 0, factor: 5}
  - {fill: disk, at: 45034ms, node: n1, for: 45s, back: 0, factor: 5}
  - {crash: machine, at: 25930ms, node: n2, for: 2s, back: 0, factor: 5}
  - {slow: disk, at: 48337ms, node: n4, for: 45s, back: 0, factor: 50}
  - {slow: disk, at: 45389ms, node: n4, for: 25s, factor: 5}
  - {partition: in, at: 60335ms, node: n5, for: 45s, back: 0, factor: 5, side: [n2, n4]}
  - {create: key, at: 36451ms, node: n4, key: k0}
  - {create: key, at: 34617ms, node: n2, key: k1}
  - {revoke: key, at: 33398ms, node: n2, key: k1}
  - {revoke: key, at: 52322ms, node: n5, key: k2}
  - {create: key, at: 38524ms, node: n3, key: k3}
  - {create: key, at: 40508ms, node: n2, key: k4}
