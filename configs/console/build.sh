#!/bin/sh
# Bundles the libraries of the web console: build.sh VENV OUT. The same lock gives the same bytes.
# To upgrade one, run `npm install --package-lock-only NAME@VERSION` here, then `make console-libraries`.
set -eu

venv=$(cd "${1:?usage: build.sh venv out}" && pwd)
mkdir -p "${2:?usage: build.sh venv out}"
out=$(cd "$2" && pwd)
PATH=$venv/examples/bin:$PATH
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT

cp -R "$(dirname "$0")/." "$place"
cd "$place"
npm ci --omit=dev --ignore-scripts --no-audit --no-fund --loglevel=error
node build.js "$out"
