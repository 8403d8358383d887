#!/usr/bin/env bash
# Gives a test's Debian root file system the project's Python, which Debian 12 and 13 lack.
#   copy_python.sh ROOT    copies the installation to the same path in ROOT, and puts it on PATH
set -euo pipefail
root="${1:?usage: copy_python.sh ROOT}"
python="$(bash "$(dirname "$0")/find_python.sh")"
prefix="${python%/bin/*}"
if [[ "$prefix" = /usr || "$prefix" = /usr/local ]]; then
    echo "$python shares $prefix with other programs. Set PYTHON to one from install_python.sh." >&2
    exit 1
fi
mkdir -p "$root$prefix"
cp --archive "$prefix/." "$root$prefix"
ln -s "$python" "$root/usr/local/bin"
