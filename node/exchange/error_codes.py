"""The causes of a failed exchange, beside the contracts' refusals, each with its remedy."""

from contracts.refusals import Explanation

FAILURES: dict[str, Explanation] = {
    "malformed-request": Explanation(
        "The provider could not read the signed request.",
        "Run the same version on both sides; report it.",
    ),
    "stale-request": Explanation(
        "The request's time is more than five minutes from the provider's clock.",
        "Set the clocks of both nodes.",
    ),
    "repeated-exchange": Explanation(
        "The provider was asked for this very exchange before.", "Ask again."
    ),
    "unknown-method": Explanation(
        "The other node has no such procedure.", "Run the same version on both sides."
    ),
    "no-source": Explanation(
        "The provider's node has no source for this dataset.",
        "Ask the provider's operator to add `[sources.…]` with this dataset.",
    ),
    "source-unavailable": Explanation(
        "The provider's source is down, slow or refuses the login.",
        "Try again later; the provider's operator sees the cause in the node's log.",
    ),
    "source-misbehaved": Explanation(
        "The provider's source gave something else than its dataset describes, or only a part.",
        "Ask the provider's operator: the node's log names column, row and remedy, and "
        "`concordat-node doctor` finds them before anybody asks.",
    ),
    "subjects-key-away": Explanation(
        "The provider's node lacks the key for the tags of the grant's data subjects. Another node "
        "of that department may have it, and does not answer.",
        "Ask the provider's operator to start the other node, or to retire it if it is lost.",
    ),
    "not-your-turn": Explanation(
        "Only the department whose turn it is to count a provider's index of uses sees the tags.",
        "Nothing: the node asks again when its turn comes.",
    ),
    "sign-in-refused": Explanation(
        "The ID token of the person who asks for the uses of her data does not count here.",
        "Sign in again. If it stays so, compare the token with the issuer on the ledger: its keys, "
        "its claims, and the portal's `client_id`.",
    ),
    "sign-in-old": Explanation(
        "The person signed in too long ago, or the token has ended.",
        "Sign in again; portals ask the issuer with `max_age`.",
    ),
    "representation-ended": Explanation(
        "The right to represent this person has ended.",
        "Sign in for yourself, or have the right renewed where it is registered.",
    ),
    "looked-too-often": Explanation(
        "The same person has looked 30 times within an hour.",
        "Look again an hour after the first time.",
    ),
    "not-certified": Explanation(
        "The receipt was not certified in time, so nothing was released. If it is certified later, "
        "the provider voids it.",
        "Try again; see `waits_for` in the provider's status.",
    ),
    "out-of-service": Explanation(
        "The provider's node stops, or takes part no more because its key is spent.",
        "Ask another node of that department, or its operator.",
    ),
    "disk-unavailable": Explanation(
        "One of the two nodes cannot write to the disk of `node.spool`.",
        "Ask the node's operator to make room: its alarm `disk-unavailable` names the disk. Then "
        "ask again.",
    ),
    "release-window-over": Explanation(
        "Certification and release took longer than the setting release-window-ms. The provider "
        "voids the receipt, with what had left.",
        "Ask again.",
    ),
    "unknown-exchange": Explanation(
        "The connection broke, and the provider no longer keeps the exchange: its window is over, "
        "or its node restarted. If there was a receipt, the provider voids it.",
        "Ask again.",
    ),
    "release-broken": Explanation(
        "The connection between the nodes broke again and again.",
        "Ask again, with the same `Idempotency-Key` if there was one; see `peers` in "
        "`GET /v1/status`.",
    ),
    "malformed-answer": Explanation(
        "The provider sent nothing, or something that is no answer.",
        "Report it to the provider; keep the exchange id.",
    ),
    "receipt-missing": Explanation(
        "The consumer's node did not see the receipt certified in time.",
        "Try again; what does `/readyz` of the consumer's node wait for?",
    ),
    "receipt-mismatch": Explanation(
        "The receipt on the ledger is not of this request, or the content is not what it commits "
        "to.",
        "Tell the provider; its receipt is evidence on the ledger.",
    ),
    "given-up": Explanation(
        "The consumer's node stopped before the answer came. If there is a receipt, the provider "
        "voids it.",
        "Ask again.",
    ),
    "provider-unavailable": Explanation(
        "No node of the provider could be reached, or it stopped answering.",
        "Try again; the alarm `peer-unreachable` of this node says why.",
    ),
}
"""By code. Codes that are also refusals are in `contracts.refusals`."""
