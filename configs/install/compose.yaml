# Three nodes on one machine, to try a cluster. In this folder:
#
#   echo "TORPOR_JOIN_TOKEN=$(openssl rand -hex 32)" > .env
#   docker compose up --detach --wait
#   docker compose exec db1 torpor key create --scope operator
#   docker compose exec db1 torpor profile --ca-hash
#   torpor login https://localhost:9443 --ca-hash sha256:…
#
# All nodes run the same command at every start. db1 founds the cluster once the other two report
# that they have none, and they join it. A node that has lost its volume joins again, also db1.

name: torpor

x-node: &node
  image: localhost/torpor
  platform: linux/amd64
  pull_policy: never
  entrypoint: [torpor, init, "--peer=https://db1:9345", "--peer=https://db2:9345", "--peer=https://db3:9345"]
  environment:
    TORPOR_JOIN_TOKEN: ${TORPOR_JOIN_TOKEN:?see the top of compose.yaml}
  init: true
  restart: unless-stopped
  stop_grace_period: 30s
  ulimits:
    nofile: 65536
  healthcheck:
    test: [CMD, torpor, nodes]
    interval: 5s
    start_period: 60s

services:
  db1:
    <<: *node
    build:
      context: ../..
      dockerfile: configs/install/Containerfile
    command: [--address=db1]
    hostname: db1
    ports: ["127.0.0.1:9443:9443"]
    volumes: ["db1:/var/lib/torpor"]
  db2:
    <<: *node
    command: [--address=db2]
    hostname: db2
    ports: ["127.0.0.1:9444:9443"]
    volumes: ["db2:/var/lib/torpor"]
  db3:
    <<: *node
    command: [--address=db3]
    hostname: db3
    ports: ["127.0.0.1:9445:9443"]
    volumes: ["db3:/var/lib/torpor"]

volumes:
  db1:
  db2:
  db3:
