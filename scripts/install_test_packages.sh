#!/usr/bin/env bash
# Installs the Debian packages that the tests need and this machine lacks.
#   install_test_packages.sh            for the suites that CI runs
#   install_test_packages.sh interop    also for `make test-interop`
# Without root or apt-get it only lists them, and the tests that need them are skipped.
set -euo pipefail
cd "$(dirname "$0")/.."

packages=()
need() { # a program, and the Debian package that has it
    command -v "$1" >/dev/null || packages+=("$2")
}
need_file() { # a pattern of paths, and the Debian package that has a match
    compgen -G "$1" >/dev/null || packages+=("$2")
}

need make make
need git git
need mkfs.ext4 e2fsprogs
need mount mount
need setpriv util-linux
need curl curl
need openssl openssl
need nginx nginx
need haproxy haproxy
need age age
need node nodejs
need tsc node-typescript
bash scripts/find_chromium.sh >/dev/null || packages+=(chromium)
need_file '/usr/lib/*/libatomic.so.1' libatomic1 # for Playwright's own Node.js
need pdftotext poppler-utils
need_file /usr/share/fonts/opentype/noto/NotoSansCJK-Regular.ttc fonts-noto-cjk
need mmdebstrap mmdebstrap
need promtool prometheus
need systemd-analyze systemd
need strace strace
need softhsm2-util softhsm2
need ip iproute2
need nft nftables
need_file '/usr/lib/*/faketime/libfaketime.so.1' libfaketime
need_file '/usr/lib/postgresql/*/bin/initdb' postgresql
need mariadbd mariadb-server

if [ "${1:-}" = interop ]; then
    need pgbouncer pgbouncer
    need pgpool pgpool2
    # Firebird's embedded engine, without a service. The package's name contains its version.
    need_file '/usr/lib/*/firebird/*/plugins/libEngine*.so' '^firebird[0-9.]+-server-core$'
    need_file '/usr/lib/*/libfbclient.so.2' libfbclient2
    need pgrep procps
    need podman podman
    need buildah buildah
    need runc runc
    need iptables iptables
    need_file /usr/lib/podman/netavark netavark
    need_file /usr/lib/podman/aardvark-dns aardvark-dns
fi

[ "${#packages[@]}" -gt 0 ] || exit 0
if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    apt-get update
    DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends "${packages[@]}"
else
    echo "Some tests need these Debian packages, which only root can install: ${packages[*]}" >&2
fi
