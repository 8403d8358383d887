"""Builds the Debian package and installs it on a fresh system of the same release."""

import platform
import subprocess
from pathlib import Path

import pytest
from support.paths import PROJECT
from support.requirements import needs_root, needs_tool

pytestmark = [pytest.mark.faults, pytest.mark.extended]


CHECKS = r"""
echo "Without its Python, the package is refused before it has changed anything."
python="$(realpath /usr/local/bin/python3.*)"
mv "$python" /tmp/python
apt-get install --yes --no-install-recommends /tmp/concordat.deb > /tmp/said 2>&1 && exit 1
grep "needs $python" /tmp/said
test ! -e /opt/concordat
mv /tmp/python "$python"

apt-get install --yes --no-install-recommends --reinstall systemd /tmp/concordat.deb
systemctl is-enabled concordat
systemd-analyze verify --man=no concordat.service concordat-backup@mnt-backups.{service,timer} \
    concordat-backup-copy@mnt-backups.service
test "$(systemctl is-enabled concordat-backup@.timer)" = disabled
systemctl enable concordat-backup@mnt-backups.timer

echo "No other program finds the modules, and the commands find no others."
cd /tmp
"$python" -c 'import importlib.util as u; assert not u.find_spec("cli")'
mkdir strange
echo 'raise SystemExit("a module of somebody else")' | tee strange/node.py > strange/click.py
export PYTHONPATH=/tmp/strange
concordat --help > help
concordat-node init /var/lib/concordat --department housing --title Housing \
    --rpc-address housing.example:7400 > keys
unset PYTHONPATH

echo "The service's user can use what root made, and the node says what it waits for."
test -z "$(find /var/lib/concordat ! -user concordat)"
setpriv --reuid=concordat --regid=concordat --clear-groups \
    concordat-node run --config /var/lib/concordat/node.toml > said 2>&1 && exit 1
grep genesis.json said

echo "Removing the package leaves the keys."
apt-get remove --yes concordat
test ! -e /opt/concordat
test ! -e /etc/systemd/system/multi-user.target.wants/concordat.service
test -z "$(find /etc/systemd -name 'concordat-backup@*')"
ls /var/lib/concordat/keys/*.key
echo "All checks passed."
"""


@pytest.mark.timeout(900)
def test_package_installs_with_private_modules(tmp_path: Path) -> None:
    needs_root()
    needs_tool("mmdebstrap", "dpkg-deb")
    subprocess.run([PROJECT / "docker" / "deb", tmp_path], check=True)
    (package,) = tmp_path.glob("concordat_*.deb")
    checks = tmp_path / "checks"
    checks.write_text(CHECKS, encoding="utf-8")
    done = subprocess.run(
        [
            *("mmdebstrap", "--variant=apt", "--format=null"),
            f'--customize-hook=bash {PROJECT}/scripts/copy_python.sh "$1"',
            f"--customize-hook=upload {package} /tmp/concordat.deb",
            f"--customize-hook=upload {checks} /tmp/checks",
            '--customize-hook=chroot "$1" bash -eux /tmp/checks',
            platform.freedesktop_os_release()["VERSION_CODENAME"],
        ],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert done.returncode == 0 and "All checks passed." in done.stdout, done.stdout[-5000:]
