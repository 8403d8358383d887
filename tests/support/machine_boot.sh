#!/bin/bash
# Process 1 of the isolated machine; see machine.py. Ends when its standard input is closed.
set -euo pipefail
files="$1" state="$2" project="$3" shared="$4" address="$5"
if [ $$ != 1 ]; then
    echo "This script must only run in new namespaces." >&2
    exit 1
fi

bind() { # SOURCE TARGET [OPTION...]
    mkdir -p "$2"
    mount --bind "$@"
}

umask 022
mkdir "$state"/{upper,work,root}
mount -t overlay -o "lowerdir=$files/root,upperdir=$state/upper,workdir=$state/work" overlay \
    "$state/root"
cd "$state/root"
hostname machine
printf '%s\n' "127.0.0.1 localhost" "$address machine" >etc/hosts
echo "nameserver $address" >etc/resolv.conf

mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
mkdir -m 1777 dev/{pts,shm,mqueue}
mount -t devpts -o newinstance,ptmxmode=0666,mode=620 devpts dev/pts
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd
cp -a /dev/{null,zero,full,random,urandom,tty,stdin,stdout,stderr} dev
ln -s null dev/kmsg

# In the cgroup namespace, each mount shows only the machine's own subtree.
mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
while IFS=: read -r _ controllers _; do
    [ -n "$controllers" ] || continue
    hierarchy="sys/fs/cgroup/${controllers#name=}"
    mkdir "$hierarchy"
    mount -t cgroup -o "${controllers/#name=/none,name=}" cgroup "$hierarchy"
done </proc/self/cgroup

# These kernel settings are global, so they are read-only. A kubelet sees the values that it wants.
for group in vm kernel fs; do
    bind "proc/sys/$group" "proc/sys/$group" -o ro
done
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file="$(mktemp -p run)"
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "proc/sys/${setting%=*}"
done

# Containers need overlays of their own, which cannot be stored on an overlay.
for directory in var/lib/{docker,containerd,kubelet} srv; do
    mkdir -p "$state/disk/$directory"
    bind "$state/disk/$directory" "$directory"
done
bind "$files" opt/machine -o ro
bind "$project" src -o ro
bind "$shared" ".$shared"

mkdir .host
pivot_root . .host
hash -r
umount --lazy /.host
mount --make-rshared /

ip link set lo up
ip link add lan type bridge
ip address add "$address/24" dev lan
ip link set lan up
ip route add default dev lan
echo 1 >/proc/sys/net/ipv4/ip_forward

echo ready
exec catatonit -- cat
