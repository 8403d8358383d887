#!/bin/bash
# Install Keycloak for `make test-interop` in the user's cache, where all checkouts share it.
# Java, Maven, nginx and PgBouncer, which the same suite needs, are installed with apt-get if they
# are missing and this runs as root.
set -euo pipefail

version=26.4.0 # also in tests/browser/test_keycloak.py
cache="${XDG_CACHE_HOME:-$HOME/.cache}/concordat"

if ! type java mvn nginx pgbouncer >/dev/null 2>&1; then
    packages=(default-jre-headless maven nginx pgbouncer)
    if [ "$(id -u)" != 0 ] || ! type apt-get >/dev/null 2>&1; then
        echo "Install Java 17 or later, Maven, nginx and PgBouncer (Debian: ${packages[*]})." >&2
        exit 1
    fi
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends "${packages[@]}"
fi

[ -d "$cache/keycloak-$version" ] && exit 0
mkdir -p "$cache"
staging="$(mktemp -d -p "$cache")"
trap 'rm -rf "$staging"' EXIT
cd "$staging"
mvn -q -B --strict-checksums dependency:copy -DoutputDirectory=. \
    -Dartifact="org.keycloak:keycloak-quarkus-dist:$version:tar.gz"
tar -xzf keycloak-quarkus-dist-*.tar.gz
"keycloak-$version/bin/kc.sh" build --db dev-file # otherwise every test run would repeat this
mv "keycloak-$version" "$cache"
