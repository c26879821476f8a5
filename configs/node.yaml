# A node of Torpor. Every setting is here with its default; a key that is left out keeps it. What each one accepts is in
# specs/reference/settings.md. Durations: 500ms, 60s, 5m, 2h, or 0 where it says so. Sizes: 64KiB, 1MiB.
#
#   torpor start --config configs/node.yaml --check     validates this file, and changes nothing
#   torpor init --config configs/node.yaml              founds a new cluster, once
#   torpor join URL --token … --config configs/node.yaml    or joins one, once
#   torpor start --config configs/node.yaml             runs the node
#
# Any setting may also be given on the command line, after the file: --set database.replication_factor=1

node:
  name: ""                      # what people call it; "" = the name of the host
  zone: ""                      # rack or data centre; replicas go to different zones
  data_dir: ./data              # relative to the working directory; one process owns it
  listen_addresses:             # for the other nodes
    - /ip4/0.0.0.0/tcp/4001
  join_listen: ""               # for `torpor join` of new machines, such as 0.0.0.0:9345; "" = nowhere
  max_connections: 50           # to other nodes
  disk_reserve: 256MiB          # stays free on the disk of data_dir; with less, writes may only delete; 0B = none
  maintenance: 10m              # after a graceful stop, the others wait this long before they replace this node
  advertise_host: ""            # by which others reach this machine; "" = from listen_addresses, or the default route's
  raft_port: 7000               # where the other members of this node's databases connect, by mutual TLS

database:
  replication_factor: 3         # of each new database: 3 survives one failure, 5 two; on one or two nodes set 1
  hibernation_timeout: 60s      # idle for so long, a database goes to sleep; 0 = never
  create: write                 # write: the first write creates a database; explicit: only `torpor create` and imports
  wake_on: query                # a sleeping database answers reads at once; query: frequent ones wake it if half the slots are free, write: never
  replace_after: 10m            # a node that is down or unhealthy for this long is replaced; 0 = only after `torpor node retire`
  rebalance_after: 10m          # replicas and leaders move to emptier nodes once all were up for this long; 0 = never
  max_databases: 100            # awake on this node at one time; asleep they count for nothing but disk
  max_size: 10GiB               # of one database; then it takes only writes that need no more pages; 0B = no limit
  max_size_per_app: 0B          # of all databases of one application together, on this node; 0B = no limit
  port_range_http_start: 5001   # rqlited's HTTP, on loopback only
  port_range_http_end: 5999
  port_range_raft_start: 7001   # rqlited's Raft, on loopback only
  port_range_raft_end: 7999

discovery:
  bootstrap_peers: []           # `torpor join` saves one; to join without it, name one or more:
  # - /ip4/192.0.2.7/tcp/4001/p2p/12D3KooW...
  discovery_interval: 30s       # the longest backoff between two attempts to connect to a node
  health_check_interval: 10s    # a peer that misses three counts as down

gateway:
  listen: 127.0.0.1:8080        # for clients; an address that other machines reach, such as 0.0.0.0:9443, has TLS
  tls_names: []                 # more names for the certificate from the cluster's own CA: [db1.example.org]
  tls_certificate: ""           # or your own: PEM, with its chain; renewed files are used without a restart
  tls_key: ""                   # PEM of its private key
  tls_by_proxy: false           # true: a proxy in front does TLS, and this gateway serves plain HTTP
  internal_listen: 127.0.0.1:0  # for other nodes' gateways, over mutual TLS; on several machines: 0.0.0.0:8443
  workers: 1                    # one saturates about one core
  query_timeout: 30s
  transaction_timeout: 60s
  migration_timeout: 30m        # of SQLite's work in the migration of one database
  transfer_timeout: 10m         # of an export or import
  idempotency_ttl: 1d           # how long the Idempotency-Key of a write is kept
  wake_timeout: 8s              # queries that wait for a sleeping database fail after this
  max_body: 32MiB               # of a request
  max_sql: 1MiB                 # of a statement or a script
  max_rows: 10000               # of an answer
  max_result: 32MiB
  max_session_memory: 1GiB      # of one statement or transaction; a write moves its changed pages to the disk
  max_statements: 1000          # of a transaction
  max_requests_per_second: 0    # of one key, for each worker; 0: no limit
  max_concurrent_requests: 0    # of one key at one time, for each worker; 0: no limit
  max_in_flight: 4000           # queries of one worker
  max_connections: 4000         # of clients to one worker
  domain: ""                    # with db.example.org, libsql://shop.db.example.org names a database
  cors_origins: []              # sites whose pages may call this gateway: ["https://app.example.org"]

rqlite:
  binary: ""                    # else $TORPOR_RQLITED, else rqlited on PATH, else the one that `make` installed
  allow_untested: false         # true: run another rqlite 8 than 8.26.7 or 8.26.8
  confine: auto                 # each to its own directories, by Landlock; require: not without it; off
  leader_timeout: 400ms         # a leader that does not respond for this long is replaced
  max_memory: 2GiB              # of one rqlited: one that takes more is killed and restarted

history:
  keep: 7d                      # every write of this time can be restored, forked or read; 0 = only the present and bookmarks
  url: ""                       # the bucket for backups: s3://bucket/prefix, or the absolute path of a shared directory
  secret_file: ""               # encrypts the bucket: `openssl rand -hex 32`, mode 0600; keep a copy elsewhere
  lag: 1s                       # how often new writes go to the bucket
  test_every: 8h                # a random database is restored from the bucket, as a test; 0 = never
  evict_after: 0                # a database that is unused for so long stays only in the bucket; 0 = never

security:
  api_keys: []                  # by the SHA-256 of the key; the key itself is in no file:
  # - application: myapp
  #   sha256: "<64 hex digits>"
  #   scope: write              # read, write or admin; without it admin
  jwt: []                       # whose JSON Web Tokens are accepted:
  # - algorithm: EdDSA          # or HS256, whose key_file is a secret (mode 0600)
  #   key_file: /etc/torpor/tokens.pub
  #   audience: torpor
  #   application_claim: app    # which application a token carries, and which scope
  #   scope_claim: scope
  #   database_claim: database
  #   require_database_claim: false  # true: reject a token without it, which would open all databases
  cluster_secret_file: ""       # to join without a token: a copy of identity/cluster.secret of one of its nodes, mode 0600

metrics:
  listen: ""                    # for Prometheus, such as 127.0.0.1:8081; "" = nowhere

logging:
  level: info                   # debug, info, warning, error
  format: console               # for a person; json = one object on each line
  file: ""                      # appended to, by gateway workers too; "" = standard error
  access: false                 # a line for each request; never statements, arguments or keys
  slow_query: 1s                # a line for each SQL request that takes this long; 0: none

recorder:                       # every step of the protocol, without keys, statements or rows: python -m sim replay data/recorder
  enabled: true
  segment_bytes: 8MiB           # of one file in data_dir/recorder, which holds eight times as much
