"""Sets up the automatic approval of grant requests."""

from node.gateway.policies.auto_approval import AutoApprover
from node.replication.credentials.record_signer import RecordSigner
from node.replication.runtime.lifecycle import Lifecycle


def set_up_auto_approval(lifecycle: Lifecycle, signer: RecordSigner) -> AutoApprover:
    """Evaluate a department's policies for the grant requests that it receives."""
    approver = AutoApprover(node=lifecycle.node, author=signer)
    lifecycle.add_worker(approver.run)
    return approver
