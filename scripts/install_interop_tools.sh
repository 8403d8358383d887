#!/bin/bash
# Install the tools for `make test-interop`, unless they are up to date. Needs `make setup`.
#   1. The Debian packages that the tests need.
#   2. In the user's cache, where all checkouts share them: Keycloak, OpenAPI Generator, Tessera's
#      fsck, MySQL and actionlint.
#   3. In .venv, from this checkout's lock files: API tools, oidc-provider, API servers, Firebird's
#      driver and, for root, the isolated machine that runs Docker Engine and a kubelet.
#   4. In .pythons: other versions of Python.
set -euo pipefail
cd "$(dirname "$0")/.."

keycloak_version=26.4.0  # also in tests/support/interop_tools.py
generator_version=7.16.0 # likewise
tessera_version=1.0.4    # likewise
mysql_version=9.6.0 # also in tests/support/interop_tools.py
actionlint_version=1.7.12 # likewise
cache="${XDG_CACHE_HOME:-$HOME/.cache}/concordat"
venv="$PWD/.venv"

# Checked first, so that nobody waits for the other downloads in vain.
if ! type micromamba >/dev/null 2>&1; then
    printf '%s\n' "micromamba is not on PATH. It downloads programs that Debian lacks from conda-forge," \
        "such as MySQL and the Kubernetes API server. Install it, then try again:" \
        "https://mamba.readthedocs.io/en/latest/installation/micromamba-installation.html" >&2
    exit 1
fi

bash scripts/install_test_packages.sh interop
if ! type javac mvn go >/dev/null 2>&1; then
    echo "Install JDK 25, Maven and Go 1.27, then try again." >&2
    exit 1
fi

maven() { mvn -q -B --strict-checksums "$@"; }
download() { maven dependency:copy -DoutputDirectory=. -Dartifact="$1"; }

build_keycloak() {
    download "org.keycloak:keycloak-quarkus-dist:$keycloak_version:tar.gz"
    tar -xzf keycloak-quarkus-dist-*.tar.gz
    "$1/bin/kc.sh" build --db dev-file # otherwise every test run would repeat this
}

# Building the client of an empty API fetches all that the tests need to build ours offline.
build_generator() {
    download "org.openapitools:openapi-generator-cli:$generator_version"
    mkdir "$1"
    mv openapi-generator-cli-*.jar "$1/cli.jar"
    echo '{"openapi": "3.0.3", "info": {"title": "Empty", "version": "1"}, "paths": {}}' >empty.json
    java -jar "$1/cli.jar" generate -g java -i empty.json -o empty >/dev/null
    maven -f empty -Dmaven.repo.local="$PWD/$1/repository" \
        compile dependency:copy-dependencies -DoutputDirectory="$PWD/$1/lib"
}

build_tessera() {
    GOBIN="$PWD/$1" go install "github.com/transparency-dev/tessera/cmd/fsck@v$tessera_version"
}

build_mysql() {
    micromamba create --quiet --yes --prefix "$PWD/$1" --override-channels -c conda-forge \
        "mysql-server=$mysql_version"
}

build_actionlint() {
    micromamba create --quiet --yes --prefix "$PWD/$1" --override-channels -c conda-forge \
        "actionlint=$actionlint_version"
}

# install_tool NAME BUILDER: unless the cache has NAME, let BUILDER create that directory.
install_tool() (
    [ -d "$cache/$1" ] && exit 0
    mkdir -p "$cache"
    staging="$(mktemp -d -p "$cache")"
    trap 'rm -rf "$staging"' EXIT
    cd "$staging"
    "$2" "$1"
    mv "$1" "$cache"
)

pip_install() { "$1/bin/python" -m pip install -qq --require-hashes --only-binary :all: "${@:2}"; }

build_api_tools() {
    local directory="$1" requirements="$2" npm_files=("${@:3}")
    "$venv/bin/python" -m venv "$directory"
    pip_install "$directory" -r "$requirements"
    cp "${npm_files[@]}" "$directory"
    PATH="$directory/bin:$PATH" npm ci --prefix "$directory" \
        --silent --ignore-scripts --no-audit --no-fund
}

# Kinto needs an older setuptools than the other tools have, and spyne needs Python 3.11.
build_real_servers() {
    local directory="$1" requirements="$2"
    micromamba create --quiet --yes --prefix "$directory" --override-channels -c conda-forge \
        python=3.11 pip gitea=1.25
    pip_install "$directory" --no-binary spyne --use-pep517 -r "$requirements"
}

build_firebird() {
    local directory="$1" requirements="$2"
    pip_install "$venv" --no-deps --target "$directory" -r "$requirements"
}

build_machine() { bash scripts/build_test_machine.sh "$1"; }

# install_in_venv NAME BUILDER FILE...: unless .venv/NAME is newer than .venv and every FILE, call
# BUILDER with that directory and the files. It builds in place, because environments cannot move.
install_in_venv() {
    local directory="$venv/$1" builder="$2" files=("${@:3}") file
    for file in "$venv/.ready" "${files[@]}"; do
        if [ "$file" -nt "$directory/.ready" ]; then
            echo "Installing $directory"
            rm -rf "$directory"
            "$builder" "$directory" "${files[@]}"
            touch "$directory/.ready"
            return
        fi
    done
}

install_tool "keycloak-$keycloak_version" build_keycloak
install_tool "openapi-generator-$generator_version" build_generator
install_tool "tessera-$tessera_version" build_tessera
install_tool "mysql-$mysql_version" build_mysql
install_tool "actionlint-$actionlint_version" build_actionlint
for version in 3.11 3.15; do # also in tests/support/interop_tools.py
    bash scripts/install_python.sh "$version" >/dev/null
done
install_in_venv api-tools build_api_tools \
    tests/conformance/tools/generated/{requirements.txt,package.json,npm-shrinkwrap.json}
install_in_venv real-servers build_real_servers tests/conformance/differential/requirements.txt
install_in_venv firebird build_firebird tests/conformance/differential/sources/requirements.txt
if [ "$(id -u)" = 0 ] && type mmdebstrap >/dev/null 2>&1; then
    install_in_venv machine build_machine \
        scripts/build_test_machine.sh docker/{build,requirements}.lock
fi
