"""Executes the replica's effects: messages, writes, signature checks and notifications."""

from functools import partial

from node.alarms import Alarm
from node.replication.replica import ports
from node.replication.replica.replica import Replica
from node.replication.runtime.driver import ReplicaDriver
from node.replication.runtime.key_guard import KeyGuard
from node.replication.runtime.notifier import Notifier
from node.replication.runtime.signature_pool import Results, SignaturePool
from node.replication.runtime.store_writer import StoreWriter
from node.replication.runtime.transport import ReplicaTransport
from node.system.active_alarms import Alarms


class EffectExecutor:
    """Dispatches each effect, and feeds the results of writes and signature checks back.

    The replica emits an effect that depends on a batch only after that batch is reported durable. A
    failed write is fatal, because the contents of the disk are then unknown.
    """

    def __init__(
        self,
        replica: Replica,
        driver: ReplicaDriver,
        *,
        transport: ReplicaTransport,
        writer: StoreWriter,
        notifier: Notifier,
        alarms: Alarms,
        keys: KeyGuard,
    ) -> None:
        self._replica = replica
        self._driver = driver
        self._transport = transport
        self._writer = writer
        self._notifier = notifier
        self._alarms = alarms
        self._keys = keys
        self._signature_pool = SignaturePool(self._on_verified, on_error=driver.fail)
        self._checks_deferred = False

    def start(self) -> None:
        """Start the writer thread."""
        self._writer.start(on_durable=self._on_durable, on_error=self._driver.fail)

    async def close(self) -> None:
        """Wait for the write in progress, and drop pending signature checks."""
        await self._writer.close()
        self._signature_pool.close()

    def run(self) -> None:
        """Execute the pending effects, and those that follow from them.

        Messages and the write go first, because peers and clients wait for them. After a
        synchronous write, signature checks are deferred to the next step, but never twice in a row.
        """
        while True:
            for effect in self._replica.effects():
                self._execute(effect)
            self._transport.flush()
            if self._writer.flush() and not self._checks_deferred:
                self._checks_deferred = self._signature_pool.has_pending
                return
            self._checks_deferred = False
            results = self._signature_pool.dispatch()
            if self._driver.step_scheduled or not results:
                self._deliver(results)
                return
            self._replica.begin_inputs()
            self._deliver(results)
            self._replica.end_inputs()

    def _execute(self, effect: ports.Effect) -> None:
        match effect:
            case ports.Send():
                self._transport.send(effect)
            case ports.Persist():
                self._writer.stage(effect.batch)
            case ports.Verify():
                self._signature_pool.enqueue(effect)
            case ports.RecordSettled():
                self._notifier.notify_settled(effect.record_id, effect.outcome)
            case ports.Executed():
                self._notifier.notify_executed(effect.last)
                if self._replica.chain.grant_request_height >= effect.first:
                    self._notifier.notify_grant_requests(effect.first, effect.last)
            case ports.Certified():
                self._notifier.notify_certified(effect.height)
            case ports.BarrierReady():
                self._notifier.notify_barrier_ready(effect.request_id, effect.height)
            case Alarm():
                self._alarms.record_event(effect)
            case ports.MembersChanged():
                self._transport.on_members_changed()
            case ports.KeyDisabled():
                self._keys.disable(effect.status, effect.detail)

    def _on_durable(self, batch_number: int) -> None:
        self._driver.feed(partial(self._replica.on_persisted, batch_number))

    def _on_verified(self, results: Results) -> None:
        self._driver.feed(partial(self._deliver, results))

    def _deliver(self, results: Results) -> None:
        for request, valid in results:
            self._replica.on_verified(request, valid)
