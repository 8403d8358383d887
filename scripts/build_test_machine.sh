#!/bin/bash
# Build the files of the isolated machine (tests/support/machine.py) in a new DIRECTORY. Needs root.
#   root/      Debian 13 with Docker Engine, Compose and containerd
#   images/    file systems that stand in for official images, so that no registry is needed
#   bin/       Kubernetes, Helm, CoreDNS and Traefik
#   wheels/    what the Dockerfile installs, because the machine cannot reach a package index
set -euo pipefail
directory="$(realpath -m "${1:?usage: build_test_machine.sh DIRECTORY}")"
cd "$(dirname "$0")/.."

kubernetes_version=1.34.3
conda_packages=(
    kubernetes-{server,node,client}="$kubernetes_version" kubernetes-helm=4.2.0 etcd=3.4.16
    coredns=1.8.4 traefik=3.7.1
)
debian_packages=(
    docker.io docker-cli docker-buildx docker-compose containerd runc containernetworking-plugins
    iptables conntrack iproute2 catatonit curl procps
)

staging="$(mktemp -d)"
trap 'wait; rm -rf --one-file-system "$staging"' EXIT
mkdir "$directory" "$directory"/{root,images,bin,wheels}

# The images are earlier states of the same system. The mounts stay in a private namespace.
build_system() {
    local install='chroot "$1" apt-get install -qq --no-install-recommends >/dev/null'
    local archive='tar -C "$1" --one-file-system --exclude="./dev/*" --exclude="./var/cache/apt/*" \
        --exclude="./var/lib/apt/lists/*" --create . --file'
    IMAGES="$directory/images" unshare --mount mmdebstrap --quiet --variant=apt \
        --include=ca-certificates,passwd,mount \
        --aptopt='Acquire::Check-Valid-Until "false"' \
        --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/doc/*' \
        --dpkgopt='path-exclude=/usr/share/locale/*' \
        --customize-hook='bash scripts/copy_python.sh "$1"' \
        --customize-hook='cp -P "$1"/usr/local/bin/python3.* "$1/usr/local/bin/python3"' \
        --customize-hook="$archive \"\$IMAGES/python.tar\"" \
        --customize-hook="$install nginx prometheus" \
        --customize-hook="$archive \"\$IMAGES/servers.tar\"" \
        --customize-hook="$install ${debian_packages[*]}" \
        trixie "$staging/root.tar"
    tar --extract --file "$staging/root.tar" --directory "$directory/root" --exclude='./dev/*'
}

download_programs_and_wheels() {
    local environment="$staging/environment" lock
    micromamba create --quiet --yes --prefix "$environment" --override-channels -c conda-forge \
        "${conda_packages[@]}"
    cp "$environment"/bin/{etcd,helm,coredns,traefik,kubectl,kubelet} \
        "$environment"/bin/kube-{apiserver,controller-manager,scheduler,proxy} "$directory/bin"
    for lock in docker/{build,requirements}.lock; do
        .venv/bin/python -m pip download -qq --no-deps --require-hashes \
            --only-binary :all: --dest "$directory/wheels" -r "$lock"
    done
}

download_programs_and_wheels &
download=$!
build_system
wait "$download"
