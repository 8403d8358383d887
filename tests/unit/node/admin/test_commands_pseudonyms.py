"""`concordat-node resolve-pseudonym`: resolving a pseudonym to the user's name."""

from pathlib import Path

from click.testing import CliRunner
from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster, get_recovery_key

from node.admin.commands import main
from node.gateway.exchange.vault import Vault
from node.replication.credentials.identity import load_identity
from node.web.console.pseudonyms import Pseudonyms


def test_pseudonym_resolves_before_and_after_restore(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, {"housing": "Housing Bureau"})
    bootstrap_cluster(cluster)
    folder, new = cluster["housing"].folder, tmp_path / "new"
    Vault(folder / "spool" / "vault", load_identity(folder / "keys")).close()
    people = Pseudonyms(folder / "spool", load_identity(folder / "keys"))
    pseudonym = people.remember("https://id.example 42", "Ada Example")

    def resolve(where: Path, name: str) -> str:
        config = str(where / "node.toml")
        return CliRunner().invoke(main, ["resolve-pseudonym", name, "--config", config]).output

    assert resolve(folder, pseudonym) == "Ada Example\n"
    assert "no user of this node" in resolve(folder, "person-000000000000")
    made, key = str(tmp_path / "backup"), get_recovery_key("housing").format_for_paper()
    arguments = ["backup", made, "--config", str(folder / "node.toml")]
    done = CliRunner().invoke(main, arguments)
    assert done.exit_code == 0, done.output
    done = CliRunner().invoke(main, ["restore", made, str(new)], input=key)
    assert done.exit_code == 0, done.output
    assert resolve(new, pseudonym) == "Ada Example\n"
