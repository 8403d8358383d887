#!/usr/bin/env bash
# Runs mutation tests (mutmut) on a copy of one package, leaving the checkout unchanged.
#
# Usage: [PACKAGE=name] [MUTANTS=directory] scripts/run_mutation_tests.sh [pattern ...]
#
#   pattern   selects mutants by name, for example "consensus.log*"
#   PACKAGE   consensus (default), ledger, or audit (its verification modules only)
#   MUTANTS   working directory; reuse it to skip the mutants that were already tested
#
# Prints the number of killed mutants and the names of the survivors.
set -euo pipefail
root="$(cd "$(dirname "$0")/.." && pwd)"
package="${PACKAGE:-consensus}"
case "$package" in
    consensus) paper_tests="tests/conformance/paper/test_raft_*.py" ;;
    ledger) paper_tests="tests/conformance/paper/test_rfc9162_vectors.py" ;;
    audit) paper_tests="" ;;
    *) echo "unsupported PACKAGE=$package: use consensus, ledger or audit" >&2; exit 2 ;;
esac
folder="${MUTANTS:-$(mktemp -d)}"
mkdir -p "$folder"
folder="$(cd "$folder" && pwd)"
rm -rf "${folder:?}/$package" "$folder/tests" "$folder/mutants/tests"
# Copy the package, its tests and all shared test code. Other packages come from the checkout.
cd "$root"
cp --parents -r "$package" "tests/unit/$package" tests/support tests/conformance/vectors $paper_tests "$folder/"
find tests -name '*.py' ! -name 'test_*.py' ! -name conftest.py \
    -exec cp --parents -t "$folder" {} +
only="[]"
isolation=fork
if [ "$package" = ledger ]; then
    rm "$folder/tests/unit/ledger/test_vectors.py"  # it imports all other packages
elif [ "$package" = audit ]; then
    isolation=forkserver  # LevelDB's background thread does not survive a fork
    only='["audit/evidence/statements.py", "audit/evidence/format.py", "audit/evidence/equivocation.py", "audit/verify/verifier.py",
        "audit/verify/segments.py", "audit/proofs/verify.py", "audit/proofs/format.py",
        "audit/proofs/certified_view.py"]'
    # Keep only the tests that cover these modules and need no running node.
    find "$folder/tests/unit/audit" -name 'test_*.py' \
        | grep -Ev '/test_(clock_skew|emergencies|equivocation|forks|resume|spill|statements)\.py$' \
        | grep -Ev '/test_(proofs|verifier)[a-z_]*\.py$' \
        | xargs rm
    rm "$folder/tests/unit/audit/test_proofs_bundle.py"  # it runs the browser's verifier
fi
if [ "$package" != consensus ]; then
    cat > "$folder/tests/conftest.py" <<PYTHON
import json
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

pytest_plugins = ["support.external_data"]

# As in tests/conftest.py: a timeout on a busy machine must not count as a killed mutant.
settings.register_profile(
    "mutants",
    database=None,
    deadline=None,
    max_examples=40,
    derandomize=True,
    suppress_health_check=list(HealthCheck),
)
settings.load_profile("mutants")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run fast tests first, since they kill most mutants."""
    if (stats := Path("mutmut-stats.json")).is_file():
        seconds = json.loads(stats.read_text())["duration_by_test"]
        items.sort(key=lambda item: seconds.get(item.nodeid, 0.0) > 0.1)
PYTHON
fi
cat > "$folder/pyproject.toml" <<TOML
[tool.pytest.ini_options]
testpaths = ["tests"]
pythonpath = [".", "tests", "$root/examples"]
timeout = 60
markers = ["slow", "extended"]

[tool.mutmut]
source_paths = ["$package"]
only_mutate = $only
process_isolation = "$isolation"
pytest_add_cli_args = ["-p", "no:cacheprovider", "-k", "not in_a_process_with_neither"]
pytest_add_cli_args_test_selection = ["tests/unit", "tests/conformance/paper"]
timeout_constant = 3.0
timeout_multiplier = 5.0
use_git_change_detection = false
TOML
cd "$folder"
"$root/.venv/bin/mutmut" run --max-children "${WORKERS:-2}" "$@"
"$root/.venv/bin/mutmut" results
echo "Results are in $folder"
