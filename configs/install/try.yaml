# One node in a container, to try Torpor. In a clone of the repository, with Docker or Podman:
#
#   docker compose -f configs/install/try.yaml up
#
# It has no TLS, and everybody knows its key, so its port is published only to this machine. The
# data stays in a volume until you run the command with `down --volumes` instead of `up`.

name: torpor-try

services:
  torpor:
    build:
      context: ../..
      dockerfile: configs/install/Containerfile
    pull_policy: build # Otherwise Docker would still run the old image after `git pull`.
    platform: linux/amd64 # rqlited is packaged only for x86-64, so ARM has to emulate that.
    command: up --listen 0.0.0.0:8080 # If the error under an emulator says so, add --unconfined.
    environment:
      TORPOR_KEY: development
    init: true
    stop_grace_period: 30s
    ports: ["127.0.0.1:8080:8080"]
    volumes: ["data:/var/lib/torpor"]

volumes:
  data:
