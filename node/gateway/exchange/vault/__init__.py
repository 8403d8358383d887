"""The vault: encrypted storage for a department's exchange secrets (blindings, keys, queries).

Whatever links a receipt to a person belongs to a *scope*, usually one grant in one period, and is
stored under that scope's own key (`node.replication.storage.scoped_store`). Once a scope is
destroyed, its commitments and tags can no longer be opened, but every proof on the ledger remains
valid. Start with `Vault`, which lists the parts. They share one database, with this layout:

| table in a scope | name                | value                                                  |
|------------------|---------------------|--------------------------------------------------------|
| `exchange`       | exchange id         | `ProviderEntry` or `ConsumerEntry`; never rows         |
| `case`, `actor`  | the value           | empty; the exchange id follows the hashed name         |
| `subject`        | public key, subject | the subject's tag, and its proof if a query named her  |
| `counted-…`      | tag, exchange id    | what counts against `subjects_max` (`subject_counts`)  |
| `tagged-access`  | period, tag, number | an `AccessRow` (`access_table`)                        |
| `copied-tags`    | exchange id         | `ExchangeTags` from another node of the department     |
| `sealed-tags`    | tags' root, number  | a part of another department's sealed copy             |
| `sealed-key`     | public key, node id | a tag key that another department's node has sealed    |
| `write-call`     | commitment          | the call of a consumer's write, for its proof of filing |
| `first-seen`     | empty               | when a sweep found the scope without its document      |
| any other        | document id         | a document: a tag key, a consent, or its loss marker   |

The other entries link no exchange to a person, and outlive the scopes. They are encrypted under the
node's secret unless marked as plaintext. H() is a hash that is keyed with that secret.

| key                   | value                                                         |
|-----------------------|---------------------------------------------------------------|
| `x` exchange id       | plaintext: the scope. It also keeps the id from being reused  |
| `y` exchange id       | plaintext: the scope of its copied tags                       |
| `o` commitment        | plaintext: the scope of a write's call                        |
| `f` H(grant)          | `FieldUsage` as JSON                                          |
| `c` H(grant, version) | a `Subtotal` of rows and bytes for each sibling and this node |
| `l` H(grant, version) | written by 0.5.0: this node's exact rows and bytes, as JSON   |
| `w` exchange id       | marker of a provider's write: its outcome if the node crashes |
| `m` H(source)         | the latest scans of a table's identifiers, with its odd cells |
| `u` exchange id       | plaintext: grant id and height of an unfinished exchange      |
| `e` record id         | plaintext: a grant or consent id, and its pending ending      |
| `a` period, grant     | plaintext: the grant's `AccessCursor`                         |
| `b` grant             | plaintext: the grant's `DepositCursor`                        |
| `g` period, grant, id | plaintext: a receipt whose tags are lost                      |
| `k` period, grant, id | plaintext: the access id of one whose tags were found again   |
| `j` job               | plaintext: a job's `Progress`, or the unsent acknowledgements |
| `h` dataset           | plaintext: the names of its unchecked fields                  |
| `n`                   | plaintext: the alarms about past exchanges                    |
| `#`                   | plaintext: `VERSION`                                          |
| `v`                   | empty: verifies the node's secret                             |
| `r`                   | plaintext: the time of a copy, whose scopes may have expired  |
| `i`                   | plaintext: each restore's `VaultGap`                          |
"""

from contextlib import nullcontext
from pathlib import Path

from common.paths import is_directory, path_exists
from node.errors import StoreMissing
from node.gateway.exchange.vault.access_table import AccessTable
from node.gateway.exchange.vault.alarms import AlarmStore
from node.gateway.exchange.vault.documents import DocumentStore
from node.gateway.exchange.vault.entries import EntryStore
from node.gateway.exchange.vault.exchange_tags import ExchangeTagStore
from node.gateway.exchange.vault.grant_usage import FieldUsageStore, SubtotalStore
from node.gateway.exchange.vault.journals import ExchangeJournal, RevocationJournal, WriteJournal
from node.gateway.exchange.vault.progress import ProgressStore
from node.gateway.exchange.vault.restore_state import RestoreState
from node.gateway.exchange.vault.scopes import ScopeRegistry
from node.gateway.exchange.vault.sealed_copies import SealedCopyStore
from node.gateway.exchange.vault.source_scans import SourceScanStore
from node.gateway.exchange.vault.storage import VaultStorage
from node.gateway.exchange.vault.subjects import SubjectStore
from node.gateway.exchange.vault.unchecked_fields import UncheckedFieldStore
from node.gateway.exchange.vault.unopened_receipts import UnopenedReceipts
from node.gateway.exchange.vault.write_calls import WriteCallStore
from node.replication.credentials.identity import Identity
from node.replication.storage.kv_store import FsyncTimer, KeyValueStore
from node.system.active_alarms import Alarms
from node.system.files import write_atomically

VERSION = 1
"""The version of this layout and of the keyring.

A field with a default can be appended to a `msgspec.Struct` without a new version, if the release
before may ignore it. Any other change of a stored value needs one.
"""

LOSS_CONSEQUENCES = (
    "The queries and cases of earlier exchanges are then lost. Whose data they concerned is "
    "fetched from the consumers, if the ledger has rules 2 or later."
)

CORRUPTION_REMEDY = (
    "The ledger and this node's keys are intact: keep them. Stop the node and move this "
    "directory away. Run `concordat-node restore-vault` to restore it from a backup. If there is "
    f"no backup, create an empty directory and start the node. {LOSS_CONSEQUENCES}"
)
"""Remedy for a vault that cannot be opened."""


MARKER_FILE = "vault.made"
"""Marker file in the key directory, which records that a vault was created for these keys."""


def open_vault(
    path: Path,
    identity: Identity,
    *,
    keys: Path,
    alarms: Alarms,
    measure_fsync: FsyncTimer = nullcontext,
) -> Vault:
    """Open or create the node's vault, and write its marker file to the `keys` directory.

    Raises:
        StoreMissing: The vault has disappeared, for example because its disk is not mounted.
            Starting with an empty one would lose the openings of its receipts.
    """
    marker = keys / MARKER_FILE
    check_vault_exists(path, keys=keys)
    vault = Vault(path, identity, alarms, measure_fsync)
    vault.restore_state.lock_if_restored()
    if not path_exists(marker):
        write_atomically(marker, b"", mode=0o600)
    return vault


def check_vault_exists(path: Path, *, keys: Path) -> None:
    """Raise `StoreMissing` if a vault was created but its directory no longer exists."""
    if path_exists(keys / MARKER_FILE) and not is_directory(path):
        raise StoreMissing(
            f"{path} is missing; it contains the openings of this node's receipts",
            remedy=(
                "Check that its disk is mounted and node.spool is correct, then start the node "
                "again. If the vault is lost, run `concordat-node restore-vault` to restore it "
                "from a backup. If there is no backup, create an empty directory. "
                f"{LOSS_CONSEQUENCES}"
            ),
        )


class Vault:
    """Opens the database, and provides one part for each purpose.

    A method that returns a future uses group commit. The future is done once the write is on
    disk, or raises `Unavailable` if nothing was stored. A destroyed scope reads as empty, and
    writes to it are discarded. Any other scope without its key raises `StoreCorrupt`.

    Attributes:
        is_new: Whether this process has created it.
    """

    def __init__(
        self,
        path: Path,
        identity: Identity,
        alarms: Alarms | None = None,
        measure_fsync: FsyncTimer = nullcontext,
    ) -> None:
        """Open or create the vault.

        Raises:
            StoreInUse: Another process has it open.
            StoreCorrupt: The database is corrupt.
            Unavailable: The disk cannot be accessed.
            UnsupportedVersion: It has another format. Nothing was changed.
        """
        store = KeyValueStore(
            path,
            version=VERSION,
            corruption_remedy=CORRUPTION_REMEDY,
            alarms=alarms,
            measure_fsync=measure_fsync,
            is_large=True,
        )
        storage = VaultStorage(store, identity.derive("vault"), corruption_remedy=CORRUPTION_REMEDY)
        self.is_new = store.get(b"v") is None
        if self.is_new:
            store.write({b"v": storage.cipher.encrypt(b"v", b"")})
        self._storage = storage
        # What links receipts to persons, and expires with its scope.
        self.scopes = ScopeRegistry(storage)
        self.entries = EntryStore(storage)
        self.documents = DocumentStore(storage)
        self.subjects = SubjectStore(storage.scoped, self.documents)
        self.exchange_tags = ExchangeTagStore(storage, self.entries)
        self.sealed_copies = SealedCopyStore(storage)
        self.write_calls = WriteCallStore(storage)
        # How grants were used.
        self.field_usage = FieldUsageStore(storage, identity)
        self.alarms = AlarmStore(store, alarms or Alarms())
        self.subtotals = SubtotalStore(storage, identity)
        # What must not be released until a steward has answered.
        self.unchecked_fields = UncheckedFieldStore(storage)
        # Where to continue after a restart or a restore.
        self.exchange_journal = ExchangeJournal(storage, self.entries, self.field_usage)
        self.write_journal = WriteJournal(storage)
        self.revocation_journal = RevocationJournal(storage)
        self.progress = ProgressStore(store)
        self.source_scans = SourceScanStore(storage, identity)
        self.restore_state = RestoreState(storage)

    def get_access_table(self, ledger_id: bytes, period: int) -> AccessTable:
        """Return the provider's table of one period's accesses by subject tag."""
        return AccessTable(self._storage.store, self._storage.scoped, ledger_id, period)

    def get_unopened_receipts(self, ledger_id: bytes) -> UnopenedReceipts:
        """Return the provider's list of the receipts whose tags it has lost."""
        return UnopenedReceipts(self._storage.store, ledger_id)

    async def ready(self) -> None:
        """Prepare the vault for writes and for reads on the event loop, or raise `Unavailable`.

        If it is locked, wait a while for it to be unlocked.
        """
        await self._storage.store.ensure_ready()
        await self.restore_state.wait_until_unlocked()

    def check_secret(self) -> None:
        """Raise `StoreCorrupt` if the vault was created under another secret. Blocking."""
        self._storage.read_decrypted(b"v")

    async def flush(self) -> None:
        """Write all queued changes, as far as the disk allows."""
        await self._storage.writer.flush()

    def close(self) -> None:
        """Close the vault. Changes that are written lazily are lost unless they were flushed."""
        self._storage.writer.close()
        self._storage.store.close()
