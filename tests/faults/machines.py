"""Machines with a Debian of their own, which systemd boots beside this one on the same kernel.

Each has processes, mounts, a host name and control groups of its own, and the network of a host of
`faults.network`. `<name>.example` is its address for all of them.
"""

import platform
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from os import environ
from pathlib import Path

from support.requirements import needs_file, needs_root, needs_tool

from faults.load import wait_for
from faults.network import Network, made_network

PACKAGES = "age,ca-certificates,dbus,git,make,python3-venv,sudo,systemd-sysv"
WAYS = ("/etc/resolv.conf", "/etc/pip.conf", "/etc/ssl/certs/ca-certificates.crt")
"""Files that say how this machine reaches package indexes."""

POWER = r"""
mount -t cgroup2 cgroup2 "$root/mnt"
mkdir -p "$root/mnt/$group"
echo $$ > "$root/mnt/$group/cgroup.procs"
umount "$root/mnt"
exec unshare --cgroup --pid --uts --ipc --fork --kill-child bash -euc "$start"
"""
"""The machine's control group. Then its first process starts."""

START = r"""
mount --bind "$root" "$root"
cd "$root"
mount -t proc proc proc
mount --bind proc/sys proc/sys
mount -o remount,ro,bind proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs dev
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=0666,mode=620 devpts dev/pts
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd
while read -r device major minor; do mknod -m 666 "dev/$device" c "$major" "$minor"; done <<END
null 1 3
zero 1 5
full 1 7
random 1 8
urandom 1 9
tty 5 0
END
pivot_root . mnt
exec chroot . /usr/bin/env -i container=test PATH=/usr/bin:/usr/sbin \
    sh -c 'umount -l /mnt; exec /sbin/init'
"""
"""Does the work of a boot loader and a kernel. `container` tells systemd to leave the kernel."""

READY = r"""
exec 3<>/dev/tcp/127.0.0.1/8400
printf 'GET /readyz HTTP/1.0\r\n\r\n' >&3
grep -q '^HTTP/1.1 200' <&3
"""


class Machine:
    """A machine whose disk is the folder `root`. It is off at first."""

    def __init__(self, name: str, root: Path, network: Network) -> None:
        self.name, self.root = name, root
        self._network = network
        self._power: subprocess.Popen[bytes] | None = None
        self._first = ""

    def boot(self) -> None:
        """Start the machine, and wait until systemd has started everything."""
        space = f"/run/netns/{self._network.spaces[self.name]}"
        settings = {"root": str(self.root), "start": START}
        log = self.root.with_suffix(".console")
        with log.open("ab") as console:
            self._power = subprocess.Popen(
                ["nsenter", f"--net={space}", "unshare", "--mount", "bash", "-euc", POWER],
                env={"PATH": environ["PATH"], "group": self._network.spaces[self.name], **settings},
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                start_new_session=True,
            )
        wait_for(self._is_up, f"{self.name} to boot: see {log}")

    def _is_up(self) -> bool:
        assert self._power is not None and self._power.poll() is None, f"{self.name} is off"
        found = subprocess.run(
            ["pgrep", "--parent", str(self._power.pid)], capture_output=True, text=True, check=False
        )
        self._first = found.stdout.strip()
        done = self.try_to("systemctl is-system-running") if self._first else None
        return done is not None and done.stdout.strip() in ("running", "degraded")

    def try_to(
        self, command: str, *, typed: str = "", internet: bool = False
    ) -> subprocess.CompletedProcess[str]:
        """Run a command line as root in root's home.

        typed: what the person enters. internet: use this machine's network, for package indexes.
        """
        settings = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
        settings |= {"HOME": "/root", "LANG": "C.UTF-8"}
        spaces = ["--mount", "--uts", "--ipc", "--pid", "--cgroup"]
        if internet:
            settings |= {key: value for key, value in environ.items() if key.startswith("PIP_")}
        else:
            spaces.append("--net")
        return subprocess.run(
            ["nsenter", "--target", self._first, *spaces]
            + ["env", "-i", *(f"{key}={value}" for key, value in settings.items())]
            + ["bash", "-uc", f"cd && {command}"],
            input=typed,
            capture_output=True,
            text=True,
            check=False,
        )

    def run(self, command: str, *, typed: str = "", internet: bool = False) -> str:
        """Run a command as `try_to`, which has to succeed. Returns its output."""
        done = self.try_to(command, typed=typed, internet=internet)
        said = f"{self.name}: {command}\n{done.stdout[-4000:]}{done.stderr[-4000:]}"
        assert done.returncode == 0, said
        return done.stdout

    def ready(self) -> None:
        """Wait until the node's `/readyz` answers 200."""
        wait_for(lambda: self.try_to(READY).returncode == 0, f"the node of {self.name}")

    def reboot(self) -> None:
        """Restart the machine by its own command."""
        assert self._power is not None
        self.try_to("systemctl reboot")
        self._power.wait(60)
        self.boot()

    def cut_power(self) -> None:
        """End every process of the machine at once."""
        if self._power is not None:
            self._power.kill()
            self._power.wait()
            self._power = None


def make_image(folder: Path) -> None:
    """Make a small Debian of this machine's release in a new folder."""
    suite = platform.freedesktop_os_release()["VERSION_CODENAME"]
    include = f"--include={PACKAGES}"
    subprocess.run(["mmdebstrap", "--quiet", "--variant=apt", include, suite, folder], check=True)


class Site:
    """Machines in one network, and a disk image for each new one."""

    def __init__(self, folder: Path, network: Network) -> None:
        self._folder, self._network = folder, network
        self._image = folder / "image"
        self.machines: dict[str, Machine] = {}
        make_image(self._image)
        hosts = [f"{address} {name}.example\n" for name, address in network.addresses.items()]
        (self._image / "etc/hosts").write_text("127.0.0.1 localhost\n" + "".join(hosts))
        # These machines need not survive a power loss, and packages install much faster.
        (self._image / "etc/dpkg/dpkg.cfg.d/quick").write_text("force-unsafe-io\n")
        for way in WAYS:
            if Path(way).exists():
                shutil.copyfile(way, self._image / way[1:])

    def new(self, name: str) -> Machine:
        """Boot a new machine at a host's address. The one that was there is off for good."""
        if name in self.machines:
            self.machines[name].cut_power()
        root = self._folder / f"{name}-{len(list(self._folder.iterdir()))}"
        subprocess.run(["cp", "--archive", self._image, root], check=True)
        (root / "etc/hostname").write_text(f"{name}\n")
        self.machines[name] = Machine(name, root, self._network)
        self.machines[name].boot()
        return self.machines[name]

    def close(self) -> None:
        """End all machines."""
        for each in self.machines.values():
            each.cut_power()


def made_site(folder: Path, names: Sequence[str]) -> Iterator[Site]:
    """For a fixture: a site for machines of these names. Skips where there can be none."""
    needs_root()
    needs_tool("mmdebstrap", "nsenter", "unshare", "pgrep")
    needs_file("/usr/bin/python3")
    with contextmanager(made_network)(names) as network:
        site = Site(folder, network)
        try:
            yield site
        finally:
            site.close()
