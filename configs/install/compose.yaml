# Three nodes on one machine, to try a cluster. After `make dist`, in this folder, once:
#
#   docker compose run --rm db1 init --no-start
#   TORPOR_JOIN_TOKEN=torpor_join_… docker compose up --detach --wait
#
# The first command prints the token for the second. Later, `docker compose up` needs none. Then:
#
#   docker compose exec db1 torpor key create --scope operator
#   torpor login https://localhost:9443 --ca-hash sha256:…
#
# No container founds a cluster by itself: after the loss of its volume, it would found a second one.
# If db1 loses its volume, give it the command of the others, with their address and a new token.

name: torpor

x-node: &node
  image: localhost/torpor
  pull_policy: never
  init: true
  restart: unless-stopped
  stop_grace_period: 30s
  ulimits:
    nofile: 65536
  healthcheck:
    test: [CMD, torpor, nodes]
    interval: 5s
    start_period: 60s

x-joins: &joins
  <<: *node
  command: [join, "https://172.28.94.11:9345"]
  environment:
    TORPOR_JOIN_TOKEN: ${TORPOR_JOIN_TOKEN:-}
  depends_on:
    db1: {condition: service_healthy}

services:
  db1:
    <<: *node
    build:
      context: ../../dist
      dockerfile: ../configs/install/Containerfile
    command: [start]
    hostname: db1
    networks: {cluster: {ipv4_address: 172.28.94.11}}
    ports: ["127.0.0.1:9443:9443"]
    volumes: ["db1:/var/lib/torpor"]
  db2:
    <<: *joins
    hostname: db2
    networks: {cluster: {ipv4_address: 172.28.94.12}}
    ports: ["127.0.0.1:9444:9443"]
    volumes: ["db2:/var/lib/torpor"]
  db3:
    <<: *joins
    hostname: db3
    networks: {cluster: {ipv4_address: 172.28.94.13}}
    ports: ["127.0.0.1:9445:9443"]
    volumes: ["db3:/var/lib/torpor"]

# Fixed addresses: otherwise all three could change at once, and no node would find another.
networks:
  cluster:
    ipam:
      config: [{subnet: 172.28.94.0/24}]

volumes:
  db1:
  db2:
  db3:
