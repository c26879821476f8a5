#!/bin/sh
# Provides what the disks of tests/harness need: mkfs.ext4 and libfuse 3.
set -eu

PATH=$PATH:/usr/sbin:/sbin
command -v mkfs.ext4 >/dev/null && ldconfig -p | grep -q 'libfuse3\.so' && exit
if ! command -v apt-get >/dev/null || [ "$(id -u)" != 0 ]; then
    echo "torpor: the harness's disks need root, and the packages e2fsprogs and fuse3" >&2
    exit 1
fi

# fuse3 depends on the library, whose own package has another name in each release.
apt-get update -qq
DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends e2fsprogs fuse3
