"""Proof verification in the browser: on a node, from a local file and in page seals."""

import re
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from concordat_client import Client
from conformance.vectors.anchors import build_attack
from support.bundles import BundleLedger
from support.dev_consortium import ADA, PURPOSE, DevConsortium
from support.export_grants import APP_TOKEN, create_grant
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch
from support.grant_situations import (
    CONSORTIUM,
    PERMISSION,
    SITUATIONS,
    STATUS_WORDS,
    prove_situation,
)
from support.mailed_files import MAILINGS

from audit.proofs.build import Prover
from system.browser.helpers import expect, find_accessibility_violations, select_proof
from system.browser.sessions import open_anonymous, open_signed_in

pytestmark = pytest.mark.slow

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page, Route


@pytest.fixture(scope="module")
def proofs(node: DevConsortium) -> dict[str, bytes]:
    """One proof of each kind that the browser verifies."""
    with Client(node.url, node.token, genesis=node.genesis) as client:
        answer = client.exchange(node.grant_id, purpose=PURPOSE, case="P-1", query=ADA)
        return {
            "within its validity period": client.prove_grant(node.grant_id),
            "recorded this on the ledger": client.prove_record(answer.receipt_record),
            "states that it received": client.prove_receipt(
                answer.receipt_record, answer.exchange_id
            ),
        }


def drop(page: Page, proof: bytes) -> None:
    select_proof(page, {"name": "proof.json", "mimeType": "application/json", "buffer": proof})


def test_proofs_are_verified_locally_without_upload(
    browser: Browser, node: DevConsortium, proofs: dict[str, bytes], tmp_path: Path
) -> None:
    page = open_anonymous(browser, node)
    sent: list[str] = []
    page.on("request", lambda request: sent.append(f"{request.method} {request.url}"))
    page.goto("/verify")
    with page.expect_download() as download:
        page.get_by_role("link", name="Download this page").click()
    copy = tmp_path / "verify.html"
    download.value.save_as(copy)
    for address in ("/verify", copy.as_uri()):
        page.goto(address)
        result = page.locator("#result")
        for claim, proof in proofs.items():
            drop(page, proof)
            expect(result).to_contain_text("This proof is valid")
            expect(result).to_contain_text(claim)
            expect(result).to_contain_text("of 3 voters")
            drop(page, proof.replace(b'"root": "', b'"root": "A', 1))
            expect(result).to_contain_text("This proof is invalid")
        drop(page, MAILINGS["powershell"](proofs["within its validity period"]))
        expect(result).to_contain_text("none: all rows")
        expect(result).to_contain_text("the applications developer-app")
        drop(page, b"a letter")
        expect(result).to_contain_text("The file is damaged.")
        assert find_accessibility_violations(page) == []
    assert not [each for each in sent if not each.startswith("GET ")]


def test_newer_proof_is_neither_valid_nor_invalid(
    browser: Browser, node: DevConsortium, proofs: dict[str, bytes]
) -> None:
    newer = proofs["within its validity period"].replace(b"concordat/proof/1", b"concordat/proof/2")
    page = open_anonymous(browser, node)
    page.goto("/verify")
    result = page.locator("#result")
    drop(page, newer)
    expect(result).to_contain_text("The file was not verified")
    expect(result).to_contain_text("from a newer version of Concordat")
    expect(result).to_contain_text("Do not rely on it yet")
    assert find_accessibility_violations(page) == []
    drop(page, newer.replace(b'"root": "', b'"root": "A', 1))
    expect(result).to_contain_text("This proof is invalid")


def test_bundle_is_described_and_its_separate_content_is_checked(
    browser: Browser, node: DevConsortium, tmp_path: Path
) -> None:
    bundle, other = tmp_path / "bundle.json", tmp_path / "other.csv"
    with Client(node.url, APP_TOKEN) as client:
        export = client.export(
            create_grant(node), tmp_path / "all.csv", purpose=PURPOSE, case="P-2"
        )
        client.save_bundle(export, bundle, content=False)
    other.write_bytes(export.path.read_bytes() + b"\n")
    page = open_anonymous(browser, node, viewport={"width": 390, "height": 844})
    page.goto("/verify")
    drop(page, bundle.read_bytes())
    result = page.locator("#result")
    for words in ("released data from", "P-2", "is not attached", "acknowledged the exchange"):
        expect(result).to_contain_text(words)
    for path, words in ((other, "not what was released"), (export.path, "content matches")):
        page.locator("#attachment").set_input_files(path)
        expect(result.locator("h2")).to_contain_text(words)
        expect(result.locator("h2")).to_be_focused()
        expect(result.locator("h2")).to_be_in_viewport(ratio=1)
        assert find_accessibility_violations(page) == []


def test_page_says_whether_the_consumer_signed_the_request(
    browser: Browser, node: DevConsortium
) -> None:
    ledger = BundleLedger(Branch(InMemoryConsortium(("civil-affairs", "health", "housing"), 3)))
    ledger.add_key("housing", host="civil-affairs")
    exchange = ledger.exchange("A-1")
    signature = ledger.sign(exchange.summary)
    ledger.revoke_key(signature.key)
    signed, invented = ledger.prove(exchange, signature=signature), ledger.prove(exchange)
    page, genesis = open_anonymous(browser, node), ledger.branch.genesis
    chain = Prover(genesis, ledger.branch).voters()
    page.route("**/genesis.json", lambda route: route.fulfill(body=genesis.to_json()))
    page.route("**/voters.json*", lambda route: route.fulfill(body=chain))
    page.goto("/verify")
    for bundle, expected in (
        (signed, ("housing signed the request", "a host, civil-affairs", "housing states:A-1")),
        (invented, ("proves only what the provider states", "health states:A-1")),
    ):
        drop(page, bundle)
        for words in expected:
            expect(page.locator("#result")).to_contain_text(words)
    expect(page.locator("#result .verdict")).to_contain_class("warning")


@pytest.mark.parametrize(("locale", "column"), [("en-GB", 1), ("zh-CN", 2)])
def test_page_states_a_grants_request_and_claims_no_permission(
    browser: Browser, node: DevConsortium, locale: str, column: int
) -> None:
    page, genesis = open_anonymous(browser, node, locale=locale), CONSORTIUM.genesis_file.to_json()
    page.route("**/genesis.json", lambda route: route.fulfill(body=genesis))
    chains: list[bytes] = []
    page.route("**/voters.json*", lambda route: route.fulfill(body=chains[-1]))
    page.goto("/verify")
    requested, granted, caveat = {
        "en-GB": ("requested (.*?) of permits", "only in part: (.*?), until", "is usable"),
        "zh-CN": ("申请.*?中的(.*?)，", "部分批准：(.*?)，", "是否可用"),
    }[locale]

    def find_fields(pattern: str, text: str) -> list[tuple[str, ...]]:
        return [tuple(re.findall("id_number|name", each)) for each in re.findall(pattern, text)]

    for situation in SITUATIONS:
        proof, chain = prove_situation(situation)
        chains.append(chain)
        page.evaluate("document.getElementById('result').replaceChildren()")
        drop(page, proof)
        text = page.locator("#result .proven").inner_text()
        assert STATUS_WORDS[situation.validity][column] in text, situation
        assert find_fields(requested, text) == [situation.requested], situation
        is_partial = situation.granted not in (None, situation.requested)
        assert find_fields(granted, text) == [situation.granted] * is_partial, situation
        assert (caveat in text) == (situation.validity in ("approved", "not-started")), situation
        assert not re.search(PERMISSION, page.locator("#result").inner_text()), situation


def test_page_shows_cli_command_without_javascript(browser: Browser, node: DevConsortium) -> None:
    page = open_anonymous(browser, node, java_script_enabled=False)
    page.goto("/verify")
    expect(page.get_by_text("concordat audit check proof.json")).to_be_visible()
    expect(page.get_by_label("Choose a file to verify")).to_be_hidden()


def test_seal_is_filled_only_for_proven_facts(
    browser: Browser, node: DevConsortium, proofs: dict[str, bytes]
) -> None:
    page = open_signed_in(browser, node, "steward")
    page.goto("/console/exchange")

    def look() -> None:
        page.get_by_label("Case number").fill("P-1")
        page.get_by_role("button", name="Search").click()

    look()
    seal = page.locator("button[data-proof]")
    expect(seal).to_have_attribute("data-state", "valid")
    expect(seal.locator(".checked")).to_be_visible()
    seal.click()
    expect(page.get_by_role("dialog")).to_contain_text("Your browser has verified this proof")
    assert find_accessibility_violations(page) == []

    def lie(route: object) -> None:
        answer = route.fetch()  # type: ignore[attr-defined]
        said = answer.text().replace(node.grant_id, "0" * 64)
        route.fulfill(response=answer, body=said)  # type: ignore[attr-defined]

    page.route("**/console/exchange", lie)
    look()
    expect(seal).to_have_attribute("data-state", "invalid")
    expect(seal.locator(".checked")).to_have_count(0)


def test_seal_rejects_proof_of_another_exchange(
    browser: Browser, node: DevConsortium, proofs: dict[str, bytes]
) -> None:
    with Client(node.url, node.token, genesis=node.genesis) as client:
        client.exchange(node.grant_id, purpose=PURPOSE, case="P-3", query=ADA)
    page = open_signed_in(browser, node, "steward")
    other = proofs["states that it received"]
    page.route("**/v1/records/*/proof*", lambda route: route.fulfill(body=other))
    page.goto("/console/exchange")
    page.get_by_label("Case number").fill("P-3")
    page.get_by_role("button", name="Search").click()
    expect(page.locator("button[data-proof]")).to_have_attribute("data-state", "invalid")


def test_seal_opened_early_updates_after_verification(
    browser: Browser, node: DevConsortium
) -> None:
    page = open_signed_in(browser, node, "auditor")
    held: list[Route] = []
    page.route("**/v1/grants/*/proof", held.append)
    with page.expect_request("**/v1/grants/*/proof"):
        page.goto("/console/catalogue/registry/residents")
    page.locator("button[data-proof]").first.click()
    opened = page.get_by_role("dialog")
    expect(opened).to_contain_text("Your browser has not verified this proof")
    held[0].continue_()
    expect(opened).to_contain_text("Your browser has verified this proof")
    page.keyboard.press("Escape")
    page.get_by_role("button", name="Who signed this block?").click()
    expect(opened).to_contain_text("Your browser has not verified this proof")


def test_page_confirms_old_proof_with_node_and_never_forged_one(
    browser: Browser, node: DevConsortium
) -> None:
    attack = build_attack()
    prover = Prover(attack.old.genesis, attack.current)

    def serve_chain(route: Route) -> None:
        _, _, tree_size = route.request.url.partition("?tree_size=")
        route.fulfill(body=prover.voters(int(tree_size or 0)))

    page = open_anonymous(browser, node)
    page.route("**/verify/genesis.json", lambda route: route.fulfill(body=attack.files["genesis"]))
    page.route("**/verify/voters.json*", serve_chain)
    page.goto("/verify")
    result = page.locator("#result")
    drop(page, attack.files["old proof"])
    expect(result).to_contain_text("This proof is valid")
    expect(result).to_contain_text(f"block {attack.current.checkpoint.height}")
    drop(page, attack.files["forged proof"])
    expect(result).to_contain_text("This proof is unconfirmed")
    expect(result).to_contain_text(f"You do not need to sign in: {node.url}/verify")


def test_record_page_is_verified_only_with_its_own_proof(
    browser: Browser, node: DevConsortium, proofs: dict[str, bytes]
) -> None:
    page = open_signed_in(browser, node, "auditor")
    other_proof = proofs["recorded this on the ledger"]
    page.route("**/proof", lambda route: route.fulfill(body=other_proof), times=1)
    page.goto(f"/console/ledger/records/{node.grant_id}")
    result = page.locator("[data-result]:visible")
    expect(result).to_contain_text("The proof does not match this page")
    page.reload()
    expect(result).to_contain_text("Verified")
