#!/usr/bin/env bash
# Regenerates requirements.lock and those in docker/, examples/ and scripts/ from pyproject.toml, then
# checks that every package has a wheel for each supported platform.
# Pinned versions are kept where pyproject.toml allows; UPGRADE=1 selects the latest ones.
set -euo pipefail
cd "$(dirname "$0")/.."
tools="$(mktemp -d)"
trap 'rm -rf "$tools"' EXIT
python="$(bash scripts/find_python.sh)"
"$python" -m venv "$tools"
"$tools/bin/pip" install --quiet uv
export UV_PYTHON_DOWNLOADS=never
compile() { "$tools/bin/uv" pip compile --quiet --no-header --python "$python" "$@"; }
lock() { compile --universal --generate-hashes --no-emit-index-url ${UPGRADE:+--upgrade} "$@"; }

shipped_extras=(--extra mariadb --extra otel --extra pkcs11) # in the Debian package and the image

lock --group dev pyproject.toml -o requirements.lock
lock -c requirements.lock "${shipped_extras[@]}" pyproject.toml -o docker/requirements.lock
lock -c requirements.lock --no-annotate --group examples pyproject.toml -o examples/requirements.lock
lock -c requirements.lock --no-annotate --group release -o scripts/release.lock
echo hatchling | lock --no-annotate -c requirements.lock - -o docker/build.lock

for system in {x86_64,aarch64}-unknown-linux-gnu aarch64-apple-darwin; do
    compile --no-deps --only-binary :all: --python-platform "$system" requirements.lock > "$tools/$system"
    echo "$system: $(grep -c == "$tools/$system") packages, all with wheels"
done
