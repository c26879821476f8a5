#!/bin/sh
# Lints the web console and checks its types: check.sh VENV. With a second argument --write, it formats
# the files instead. A file that begins with "// @ts-nocheck" is exempt; a new file must not.
set -eu

venv=$(cd "${1:?usage: check.sh venv [--write]}" && pwd)
here=$(cd "$(dirname "$0")" && pwd)
console=$here/../../runtime/console
home=$venv/console
PATH=$home/node_modules/.bin:$venv/examples/bin:$PATH

mkdir -p "$home"
cp -R "$here/." "$home"
cd "$home"
if ! cmp -s package-lock.json installed.json; then
    npm ci --ignore-scripts --no-audit --no-fund --loglevel=error
    cp package-lock.json installed.json
fi

cd "$console"
checked=$(grep --files-without-match '^// @ts-nocheck' -- *.js)
prettier --log-level warn --config "$home/.prettierrc" "${2:---check}" $checked

# The bundles have no types, so the copy that is checked has the sources of the bundles in their place.
rm -rf "$home/src"
mkdir -p "$home/src/vendor"
cp -- *.js "$home/src"
cp "$here/core.js" "$here/codemirror.js" "$home/src/vendor"
cd "$home/src"
eslint $checked
tsc --project "$home"
