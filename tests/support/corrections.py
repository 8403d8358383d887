"""Has a person's data corrected on a pair of nodes, and fetches the proof of the notices."""

from contracts.subject_requests import RequestDraft
from node.handlers.notices import prove_my_notices
from node.handlers.subject_requests import submit_for_person
from support import id_tokens
from support.node_pair import (
    Pair,
    catch_up,
)
from support.residents import ADA
from support.subject_portal import TOKEN
from support.usage_indexes import publish_index, wait_for_recount


async def correct_name(pair: Pair) -> str:
    """Have Ada's name corrected, and return the request's id."""
    draft = RequestDraft("rectification", "registry", "It is Adah.", "residents", ("name",))
    request = await submit_for_person(pair.consumer, id_tokens.token(ADA), draft)
    await catch_up(pair)
    await pair.provider.subject_requests.decide(request.state, "fulfilled", "Done.", actor="dpo")
    await catch_up(pair)
    return request.state.request_id.hex()


async def fetch_proof(pair: Pair, request_id: str) -> bytes:
    await catch_up(pair)
    return await prove_my_notices(pair.consumer, TOKEN, request_id, id_tokens.token(ADA))


async def record_root(pair: Pair) -> None:
    await publish_index(pair)
    await wait_for_recount(pair)
    await catch_up(pair)
    await pair.provider.notice_sender.poll()
    await catch_up(pair)
