#!/bin/sh
# Installs Better Auth, Payload and Mastra below VENV/applications: application-tools.sh VENV. They
# take 500 MB, so only `make long` installs them. Node.js is the one that example-tools.sh provides.
set -eu

venv=$(cd "${1:?usage: application-tools.sh venv}" && pwd)
applications=$(cd "$(dirname "$0")/../../specs/examples/applications" && pwd)
home=$venv/applications
PATH=$venv/examples/bin:$PATH

cmp -s "$applications/package-lock.json" "$home/installed.json" && exit
echo "torpor: installing the locked npm packages of Better Auth, Payload and Mastra"
mkdir -p "$home"
cp "$applications/package.json" "$applications/package-lock.json" "$home"
cd "$home"
rm -f installed.json
npm ci --ignore-scripts --no-audit --no-fund --loglevel=error
cp package-lock.json installed.json
