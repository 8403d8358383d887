"""Debian containers booted by systemd, used as stand-ins for separate machines.

Each has its own processes, mounts, host name and cgroups, and uses the network namespace of a host
in `system.faults.network`. All machines resolve `<name>.example` to that host's address.
"""

import platform
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from os import environ
from pathlib import Path

from support.paths import PROJECT
from support.requirements import needs_root, needs_tool
from support.write_load import wait_for

from system.faults.network import Network, temporary_network

PACKAGES = "age,ca-certificates,dbus,git,make,sudo,systemd-sysv"
HOST_CONFIG_FILES = ("/etc/resolv.conf", "/etc/pip.conf", "/etc/ssl/certs/ca-certificates.crt")
"""Host files that configure access to package indexes."""

POWER_ON_SCRIPT = r"""
mount -t cgroup2 cgroup2 "$root/mnt"
mkdir -p "$root/mnt/$group"
echo $$ > "$root/mnt/$group/cgroup.procs"
umount "$root/mnt"
exec unshare --cgroup --pid --uts --ipc --fork --kill-child bash -euc "$start"
"""
"""Script that creates the machine's cgroup and namespaces, then runs the init script."""

INIT_SCRIPT = r"""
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
"""Script that does the work of a boot loader and kernel.

`container` keeps systemd from configuring the host's kernel.
"""

READY_SCRIPT = r"""
exec 3<>/dev/tcp/127.0.0.1/8400
printf 'GET /readyz HTTP/1.0\r\n\r\n' >&3
grep -q '^HTTP/1.1 200' <&3
"""


class Machine:
    """A machine whose root file system is the directory `root`. It starts powered off."""

    def __init__(self, name: str, root: Path, network: Network) -> None:
        self.name, self.root = name, root
        self.address = network.addresses[name]
        self._network = network
        self._process: subprocess.Popen[bytes] | None = None
        self._init_pid = ""

    def boot(self) -> None:
        """Start the machine and wait until systemd has finished booting."""
        namespace = f"/run/netns/{self._network.namespaces[self.name]}"
        env = {"root": str(self.root), "start": INIT_SCRIPT}
        log = self.root.with_suffix(".console")
        with log.open("ab") as console:
            self._process = subprocess.Popen(
                [
                    "nsenter",
                    f"--net={namespace}",
                    "unshare",
                    "--mount",
                    "bash",
                    "-euc",
                    POWER_ON_SCRIPT,
                ],
                env={"PATH": environ["PATH"], "group": self._network.namespaces[self.name], **env},
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                start_new_session=True,
            )
        wait_for(self._is_up, f"{self.name} to boot: see {log}")

    def _is_up(self) -> bool:
        assert self._process is not None and self._process.poll() is None, f"{self.name} is off"
        children = subprocess.run(
            ["pgrep", "--parent", str(self._process.pid)],
            capture_output=True,
            text=True,
            check=False,
        )
        self._init_pid = children.stdout.strip()
        result = self.run_unchecked("systemctl is-system-running") if self._init_pid else None
        return result is not None and result.stdout.strip() in ("running", "degraded")

    def run_unchecked(
        self, command: str, *, typed: str = "", internet: bool = False
    ) -> subprocess.CompletedProcess[str]:
        """Run a shell command as root in root's home directory, without checking its status.

        Args:
            command: A bash command line.
            typed: Standard input.
            internet: Use the host's network, to reach package indexes.
        """
        arguments = self.build_command(command, internet=internet)
        return subprocess.run(arguments, input=typed, capture_output=True, text=True, check=False)

    def build_command(self, command: str, *, internet: bool = False) -> list[str]:
        """Return the arguments that run a shell command as `run_unchecked` does."""
        env = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
        env |= {"HOME": "/root", "LANG": "C.UTF-8"}
        namespaces = ["--mount", "--uts", "--ipc", "--pid", "--cgroup"]
        if internet:
            env |= {key: value for key, value in environ.items() if key.startswith("PIP_")}
        else:
            namespaces.append("--net")
        return (
            ["nsenter", "--target", self._init_pid, *namespaces]
            + ["env", "-i", *(f"{key}={value}" for key, value in env.items())]
            + ["bash", "-uc", f"cd && {command}"]
        )

    def run(self, command: str, *, typed: str = "", internet: bool = False) -> str:
        """Like `run_unchecked`, but assert success and return standard output."""
        result = self.run_unchecked(command, typed=typed, internet=internet)
        message = f"{self.name}: {command}\n{result.stdout[-4000:]}{result.stderr[-4000:]}"
        assert result.returncode == 0, message
        return result.stdout

    def ready(self) -> None:
        """Wait until the node's `/readyz` returns 200."""
        wait_for(
            lambda: self.run_unchecked(READY_SCRIPT).returncode == 0, f"the node of {self.name}"
        )

    def reboot(self) -> None:
        """Reboot the machine with `systemctl reboot`."""
        assert self._process is not None
        self.run_unchecked("systemctl reboot")
        self._process.wait(60)
        self.boot()

    def cut_power(self) -> None:
        """Kill all of the machine's processes at once."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None


def build_package(folder: Path) -> Path:
    """Build the package on the host, which runs the same release as the target machine."""
    subprocess.run([PROJECT / "docker" / "deb", folder], check=True)
    [package] = folder.glob("concordat_*.deb")
    return package


def create_image(directory: Path) -> None:
    """Create a minimal Debian image of the host's release in a new directory."""
    suite = platform.freedesktop_os_release()["VERSION_CODENAME"]
    include = f"--include={PACKAGES}"
    subprocess.run(
        ["mmdebstrap", "--quiet", "--variant=apt", include, suite, directory], check=True
    )
    subprocess.run(["bash", PROJECT / "scripts" / "copy_python.sh", directory], check=True)


class Site:
    """Machines on one network, each created from the same disk image."""

    def __init__(self, directory: Path, network: Network) -> None:
        self._folder, self._network = directory, network
        self._image = directory / "image"
        self.machines: dict[str, Machine] = {}
        create_image(self._image)
        hosts = [f"{address} {name}.example\n" for name, address in network.addresses.items()]
        (self._image / "etc/hosts").write_text("127.0.0.1 localhost\n" + "".join(hosts))
        # These machines need not survive a power loss, and packages install much faster without
        # fsync.
        (self._image / "etc/dpkg/dpkg.cfg.d/quick").write_text("force-unsafe-io\n")
        for path in HOST_CONFIG_FILES:
            if Path(path).exists():
                shutil.copyfile(path, self._image / path[1:])

    def new(self, name: str) -> Machine:
        """Boot a new machine at a host's address, permanently replacing the previous one."""
        if name in self.machines:
            self.machines[name].cut_power()
        root = self._folder / f"{name}-{len(list(self._folder.iterdir()))}"
        subprocess.run(["cp", "--archive", self._image, root], check=True)
        (root / "etc/hostname").write_text(f"{name}\n")
        self.machines[name] = Machine(name, root, self._network)
        self.machines[name].boot()
        return self.machines[name]

    def close(self) -> None:
        """Power off all machines."""
        for each in self.machines.values():
            each.cut_power()


def temporary_site(directory: Path, names: Sequence[str]) -> Iterator[Site]:
    """Yield a site for use in a fixture. Skips the test if the host cannot run one."""
    needs_root()
    needs_tool("mmdebstrap", "nsenter", "unshare", "pgrep")
    with contextmanager(temporary_network)(names) as network:
        site = Site(directory, network)
        try:
            yield site
        finally:
            site.close()
