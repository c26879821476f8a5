#!/bin/sh
# Unpacks Django's own tests into VENV/django-tests: django-tests.sh VENV. They come only with its
# source, which is fetched by the hash in the lock.
set -eu

venv=$(cd "${1:?usage: django-tests.sh venv}" && pwd)
lock=$(cd "$(dirname "$0")/../lock" && pwd)
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
cd "$place"

sed -n '/^django==/,/# via/p' "$lock/dev.txt" >django.txt
cmp -s django.txt "$venv/django-tests/locked" && exit

# pip asks setuptools for the name of what it has fetched.
"$venv/bin/uv" pip install --quiet --python "$venv/bin/python" --target tools --require-hashes -r "$lock/build.txt"
PYTHONPATH=$place/tools "$venv/bin/python" -m pip download --quiet --disable-pip-version-check \
    --no-deps --no-binary django --no-build-isolation --require-hashes -r django.txt
tar -xzf django-*.tar.gz
rm -rf "$venv/django-tests"
mv django-*/tests "$venv/django-tests"
mv django.txt "$venv/django-tests/locked"
