"""Where `make test-interop` installs third-party tools."""

import os
import sys
from pathlib import Path

from support.paths import PROJECT

TOOLS = Path(sys.prefix) / "api-tools" / "bin"
"""Node.js and the programs of `tests/conformance/tools/generated/requirements.txt`."""

NODE_MODULES = TOOLS.parent / "node_modules"
"""The packages of `tests/conformance/tools/generated/package.json`."""

REAL_SERVERS = Path(sys.prefix) / "real-servers" / "bin"
"""Python and the programs of `tests/conformance/differential/requirements.txt`."""

FIREBIRD_PACKAGES = Path(sys.prefix) / "firebird"
"""The packages of `tests/conformance/differential/sources/requirements.txt`."""

MACHINE = Path(sys.prefix) / "machine"
"""The files of the isolated machine, as listed in `scripts/build_test_machine.sh`."""

# The versions are those of scripts/install_interop_tools.sh.
_CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "concordat"
KEYCLOAK = _CACHE / "keycloak-26.4.0"
OPENAPI_GENERATOR = _CACHE / "openapi-generator-7.16.0"
"""The generator (`cli.jar`), a Maven `repository`, and the jars that its clients need (`lib`)."""

TESSERA = _CACHE / "tessera-1.0.4"
"""The directory with Tessera's `fsck`."""

MYSQL = _CACHE / "mysql-9.6.0"
"""Its `bin` has the MySQL server."""

ACTIONLINT = _CACHE / "actionlint-1.7.12" / "bin" / "actionlint"

PYTHONS = {
    version: PROJECT / ".pythons" / version / "bin" / f"python{version}"
    for version in ("3.11", "3.15")
}
"""Interpreters without packages: 3.11 for earlier releases, and 3.15 for the client."""

QUICK_JVM = "-XX:TieredStopAtLevel=1"
"""A JVM option that speeds up short runs."""
