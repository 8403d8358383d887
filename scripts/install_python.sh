#!/usr/bin/env bash
# Installs a Python version from conda-forge, unless it is there already, and prints its path.
#   make test PYTHON="$(bash scripts/install_python.sh 3.14)"
# It goes into .pythons/ and not into a home directory, because some tests run it as another user.
set -euo pipefail
cd "$(dirname "$0")/.."
version="${1:?name a Python version, such as 3.14}"
prefix="$PWD/.pythons/$version"

if [ ! -e "$prefix/.ready" ]; then
    if ! command -v micromamba >/dev/null; then
        printf '%s\n' "micromamba is not on PATH. It downloads Python $version from conda-forge." \
            "Install it, then try again:" \
            "https://mamba.readthedocs.io/en/latest/installation/micromamba-installation.html" >&2
        exit 1
    fi
    rm -rf "$prefix"
    micromamba create --quiet --yes --prefix "$prefix" --override-channels -c conda-forge \
        "python=$version" >&2
    touch "$prefix/.ready"
fi
echo "$prefix/bin/python$version"
