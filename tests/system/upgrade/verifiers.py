"""Runs the three verifiers of an installation. Each says "valid", "newer" or "invalid"."""

import json
import subprocess
from base64 import b64decode, b64encode
from pathlib import Path

from system.upgrade.consortium import SIGNED_TEXT
from system.upgrade.installations import Installation

VERDICTS_BY_EXIT_CODE = {0: "valid", 1: "invalid", 5: "newer"}

CHECK_WITH_CLIENT = """
import sys
import concordat_client as client

try:
    client.check_proof(*sys.argv[1:])
except client.InvalidProof:
    print("invalid")
except client.NewerVersion:
    print("newer")
else:
    print("valid")
"""

CHECK_WITH_BROWSER = """
import { readFileSync } from "node:fs";

globalThis.crypto ??= (await import("node:crypto")).webcrypto; // Node.js 18
const [directory, ...paths] = process.argv.slice(1);
await import(`${directory}/bundle.js`);
const { InvalidProof, Newer, verify } = await import(`${directory}/verify.js`);
try {
  await verify(...paths.map((path) => readFileSync(path, "utf8")));
  console.log("valid");
} catch (error) {
  if (error instanceof InvalidProof) console.log("invalid");
  else if (error instanceof Newer) console.log("newer");
  else throw error;
}
"""


def collect_verdicts(version: Installation, proof: Path, genesis: Path) -> dict[str, str]:
    """Return what the command, the Python client and the browser's verifier say about a proof."""
    audit = version.run("concordat", "audit", "check", proof, "--genesis", genesis, "--json")
    assert "Traceback" not in audit.stderr, audit.stderr
    if audit.returncode == 5:
        assert json.loads(audit.stdout)["verdict"] == "newer"
    # Without a trust anchor, a valid proof is unconfirmed. Version 0.5.0 calls it confirmed.
    is_valid = audit.returncode == 4 and "facts" in json.loads(audit.stdout)
    exit_code = 0 if is_valid else audit.returncode
    client = version.check_output("python", "-c", CHECK_WITH_CLIENT, proof, genesis)
    node = ("node", "--no-warnings", "--input-type=module", "--eval", CHECK_WITH_BROWSER)
    browser = subprocess.check_output([*node, version.browser_verifier, proof, genesis], text=True)
    return {
        "command": VERDICTS_BY_EXIT_CODE.get(exit_code, audit.stdout + audit.stderr),
        "client": client.strip(),
        "browser": browser.strip(),
    }


def write_forgery(proof: Path) -> Path:
    """Write a copy of a proof with another text in its grant or record. It stays well-formed."""
    text = proof.read_text(encoding="utf-8")
    match json.loads(text)["statement"]:
        case {"state": {"value": part}} | {"grant": {"value": part}} | {"record": {"leaf": part}}:
            forged = b64decode(part).replace(SIGNED_TEXT.encode(), SIGNED_TEXT.upper().encode())
    assert forged != b64decode(part)
    path = proof.with_suffix(".forged")
    path.write_text(text.replace(part, b64encode(forged).decode()), encoding="utf-8")
    return path
