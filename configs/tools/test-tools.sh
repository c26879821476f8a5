#!/bin/sh
# Provides the programs that only tests need: test-tools.sh VENV. Chromium opens the console, promtool
# validates metrics, alerts and the dashboard, Prometheus fires the alerts, systemd-analyze checks the
# unit, SeaweedFS (weed) is an S3 server, HAProxy and nginx are the guide's
# load balancers, sqlite3 is the oracle of imports, strace makes a process's fsync hang, and PostgreSQL
# is the baseline of a benchmark. Those on PATH are used as they are.
set -eu

bin=$(cd "${1:?usage: test-tools.sh venv}/bin" && pwd)
PATH=$bin:$PATH:/usr/sbin
has() { command -v "$1" >/dev/null; }

if ! has weed; then
    if ! has micromamba; then
        echo "torpor: the tests need SeaweedFS; put weed on PATH, or micromamba to install it" >&2
        exit 1
    fi
    micromamba create --quiet --yes --prefix "${bin%/bin}/seaweedfs" --channel conda-forge seaweedfs=4.18
    ln -sf ../seaweedfs/bin/weed "$bin/weed"
fi

if ! has postgres && ! ls /usr/lib/postgresql/*/bin/postgres >/dev/null 2>&1; then
    if ! has micromamba; then
        echo "torpor: the tests need PostgreSQL; install it, or put micromamba on PATH" >&2
        exit 1
    fi
    micromamba create --quiet --yes --prefix "${bin%/bin}/postgresql" --channel conda-forge postgresql=17
    ln -sf ../postgresql/bin/postgres "$bin/postgres"
fi

has chromium && has haproxy && has nginx && has prometheus && has promtool && has sqlite3 && has strace && has systemd-analyze && exit
if ! has apt-get || [ "$(id -u)" != 0 ]; then
    echo "torpor: the tests need the programs of these packages: chromium, haproxy, nginx, prometheus (with promtool), sqlite3, strace and systemd" >&2
    exit 1
fi

apt-get update -qq
for program in chromium haproxy sqlite3 strace; do
    has $program || DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends $program
done
has systemd-analyze || DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends systemd

# These packages are only unpacked, since installing them would start a server.
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
cd "$place"
if ! has nginx; then
    apt-get download -qq nginx
    dpkg-deb --extract ./nginx_*.deb .
    mv usr/sbin/nginx "$bin"
fi
if ! has prometheus || ! has promtool; then
    apt-get download -qq prometheus
    apt-get download -qq promtool 2>/dev/null || true # a package of its own only in later releases
    for package in ./prom*.deb; do dpkg-deb --extract "$package" .; done
    mv usr/bin/prometheus usr/bin/promtool "$bin"
fi
