#!/bin/sh
# Provides what tests/examples needs, below VENV/examples: example-tools.sh VENV. Go is the one that
# `make dev` has installed from its lock. Node.js 26 is the machine's, or else conda-forge's.
#
#   bin/           node, npm and npx; http.test and ws.test, which are libsql-client-go's own suite
#   node_modules/  the packages of specs/examples/package-lock.json
set -eu

venv=$(cd "${1:?usage: example-tools.sh venv}" && pwd)
examples=$(cd "$(dirname "$0")/../../specs/examples" && pwd)
home=$venv/examples

mkdir -p "$home/bin"
is_current() { "$1" -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)' 2>/dev/null; }
if ! is_current "$home/bin/node"; then
    if is_current node; then
        programs=$(dirname "$(node -p process.execPath)")
    elif command -v micromamba >/dev/null; then
        micromamba create --quiet --yes --prefix "$venv/nodejs" --channel conda-forge nodejs=26
        programs=$venv/nodejs/bin
    else
        echo "torpor: the tests need Node.js 26; install it, or put micromamba on PATH" >&2
        exit 1
    fi
    ln -sf "$programs/node" "$programs/npm" "$programs/npx" "$home/bin"
fi
PATH=$home/bin:$venv/bin:$PATH

packages() {
    cmp -s "$examples/package-lock.json" "$home/installed.json" && return
    echo "torpor: installing the locked npm packages of the examples"
    cp "$examples/package.json" "$examples/package-lock.json" "$home"
    cd "$home"
    rm -f installed.json
    npm ci --ignore-scripts --no-audit --no-fund --loglevel=error
    cp package-lock.json installed.json
}

packages &
installing=$!
# Go's cache makes this quick from the second time on, and also `go run` of the example.
status=0
GOTOOLCHAIN=local GOFLAGS="-mod=readonly -buildvcs=false" go -C "$examples/go" test -c -vet=off \
    -o "$home/bin/" github.com/tursodatabase/libsql-client-go/tests/... || status=$?
wait $installing
exit $status
