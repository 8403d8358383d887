"""A delegate sets up sign-in with a provider that the city cannot reconfigure."""

import json
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from typing import Any

import httpx2
import pytest
from click.testing import CliRunner, Result
from support import id_tokens
from support.cluster import Cluster, Department
from support.in_process_cluster import bootstrap_cluster
from support.issuer_server import describe_issuer, serve_issuer
from support.json_api import JsonApi

from cli.main import main
from node.admin.doctor import run_checks

pytestmark = pytest.mark.slow

SCOPE = "openid national_id"
NUMBER = "60001019906"
USE_IAT = {"iat_is_auth_time": True}


@dataclass
class City:
    """A consortium of one department, whose proposals take effect at once."""

    node: Department
    issuer: JsonApi

    def run(self, *arguments: str) -> Result:
        login = {"CONCORDAT_URL": self.node.url, "CONCORDAT_TOKEN": self.node.tokens["delegate"]}
        return CliRunner().invoke(main, ["consortium", *arguments], env=login)

    def propose_issuer(self, *options: str, **changes: Any) -> Result:
        issuer = {
            "url": self.issuer.url,
            "person_claim": "number",
            "portal": "housing",
            "client_id": id_tokens.CLIENT_ID,
            "scope": SCOPE,
            "spelling": "EE###########",
            "acr_values": ["high"],
        } | changes
        file = self.node.folder / "issuer.json"
        file.write_text(json.dumps({name: value for name, value in issuer.items() if value}))
        return self.run("propose", "add-issuer", str(file), "--reason=sign-in", *options)

    def publish(self, **changes: Any) -> None:
        self.issuer.reply_with(describe_issuer(self.issuer.url) | changes)

    def sign_in(self, claim: str | None) -> httpx2.Response:
        """Sign in at a provider that releases the number only under its own scope."""
        with httpx2.Client(base_url=self.node.url, trust_env=False, timeout=30) as browser:
            asked = httpx2.URL(browser.get("/my-data/sign-in").headers["location"]).params
            released = claim if asked["scope"] == SCOPE else None
            self.publish(
                id_token=id_tokens.token(released, iss=self.issuer.url, nonce=asked["nonce"])
            )
            return browser.get(f"/my-data/sign-in/callback?code=1&state={asked['state']}")

    def list_doctor_findings(self) -> list[str]:
        checks = run_checks(self.node.folder / "node.toml")
        return [check.text for check in checks if check.name == "sign-in" and check.state != "ok"]


@pytest.fixture(scope="module")
def city(tmp_path_factory: pytest.TempPathFactory) -> Iterator[City]:
    cluster = Cluster(tmp_path_factory.mktemp("city"), {"housing": "Housing Bureau"})
    bootstrap_cluster(cluster)
    node = cluster["housing"]
    with serve_issuer(node.folder) as issuer, closing(cluster):
        with (node.folder / "node.toml").open("a", encoding="utf-8") as file:
            file.write(f'[console]\npublic_url = "{node.url}"\nmy_data_issuer = "{issuer.url}"\n')
        cluster.start()
        city = City(node, issuer)
        declared = city.run(
            *("propose", "set-resident-number", "Personal code", "--reason=sign-in"),
            *("--number-pattern=[1-8][0-9]{10}", "--number-translation=et=Isikukood"),
            f"--keys={node.folder / 'keys'}",
        )
        assert "is decided" in words(declared)
        assert "is decided" in words(city.propose_issuer())
        yield city


@pytest.fixture(autouse=True)
def reset_issuer(city: City) -> None:
    city.publish()


def words(result: Result) -> str:
    return " ".join(result.output.split())


def test_status_shows_the_declaration(city: City) -> None:
    assert "number: Personal code, et=Isikukood, [1-8][0-9]{10}" in words(city.run("status"))


def test_api_refuses_a_second_spelling(city: City) -> None:
    number = {"title": "BSN", "patterns": ["[0-9]{9}", "[0-9]{8}"]}
    action = {"action": "set-resident-number", "resident_number": number}
    response = httpx2.post(
        f"{city.node.url}/v1/proposals",
        json={"action": action, "reason": "sign-in"},
        headers={"Authorization": f"Bearer {city.node.tokens['delegate']}"},
        trust_env=False,
    )
    assert response.json()["code"] == "invalid-resident-number"


@pytest.mark.parametrize("option", ["--format=table", "--dry-run", "--keys={}/keys"])
@pytest.mark.parametrize(
    ("changes", "published", "error"),
    [
        ({"url": "https://127.0.0.1:1"}, {}, "cannot get the keys of https://127.0.0.1:1"),
        ({}, {"issuer": "https://other.example"}, "must match exactly"),
        ({}, {"token_endpoint": None}, "no token_endpoint"),
        ({}, {"keys": []}, "no supported signing key"),
        ({"spelling": "EE##"}, {}, "needs one # for each character"),
        ({"scope": "national_id"}, {}, "must include openid"),
        ({"scope": ["openid"]}, {}, "`scope` must be a string"),
        ({"scopes": "openid"}, {}, "`scopes` is not one of"),
        ({"person_claim": None}, {}, "`person_claim` is missing"),
        ({"acr_values": None}, {}, "say how strongly a person must sign in"),
        ({"acr_values": "high"}, {}, "`acr_values` must be a list"),
        ({"acr_values": ["substantial high"]}, {}, "without spaces"),
        ({"provider_enforces_level": True}, {}, "not both"),
        ({"iat_is_auth_time": "yes"}, {}, "must be true or false"),
        (USE_IAT, {"grant_types_supported": ["refresh_token"]}, "offers refresh tokens"),
        (USE_IAT, {"scopes_supported": ["offline_access"]}, "offers refresh tokens"),
    ],
)
def test_unusable_issuer_is_refused_when_proposed(
    city: City, option: str, changes: dict[str, Any], published: dict[str, Any], error: str
) -> None:
    city.publish(**published)
    result = city.propose_issuer(option.format(city.node.folder), client_id="new", **changes)
    assert result.exit_code != 0
    assert error in words(result)


def test_proposer_is_warned_of_scope_and_claim_that_are_not_advertised(city: City) -> None:
    city.publish(
        scopes_supported=SCOPE.split(),
        claims_supported=["number", "auth_time"],
        acr_values_supported=["high"],
    )
    assert "warning" not in words(city.propose_issuer("--dry-run", client_id="new"))
    shown = words(city.propose_issuer("--dry-run", scope="openid natoinal_id", person_claim="nr"))
    assert "does not advertise the scope natoinal_id" in shown
    assert "does not advertise the claim nr" in shown
    assert "would be accepted" in shown


def test_proposer_is_warned_of_a_level_that_is_not_advertised(city: City) -> None:
    city.publish(acr_values_supported=["high"])
    shown = words(city.propose_issuer("--dry-run", acr_values=["hihg"]))
    assert "does not advertise the level hihg" in shown


def test_provider_may_enforce_the_level_itself(city: City) -> None:
    result = city.propose_issuer("--dry-run", acr_values=None, provider_enforces_level=True)
    assert "would be accepted" in words(result)


def test_proposer_is_warned_of_a_provider_without_auth_time(city: City) -> None:
    city.publish(claims_supported=["number"], grant_types_supported=["authorization_code"])
    assert "nobody can sign in" in words(city.propose_issuer("--dry-run", client_id="new"))
    shown = words(city.propose_issuer("--dry-run", **USE_IAT))
    assert "would be accepted" in shown and "auth_time" not in shown


def test_portal_requests_the_scope_and_converts_the_number(city: City) -> None:
    assert "concordat-my-data" in city.sign_in(f"EE{NUMBER}").cookies


@pytest.mark.parametrize(
    ("claim", "problem"),
    [(None, "is missing"), (f"LV{NUMBER}", "does not contain a resident number")],
)
def test_unusable_claim_is_named_without_its_value(
    city: City, claim: str | None, problem: str
) -> None:
    assert "concordat-my-data" not in city.sign_in(claim).cookies
    for text in (
        " ".join(city.list_doctor_findings()),
        (city.node.folder / "node.log").read_text(),
    ):
        assert f"the claim number {problem}" in text
        assert NUMBER not in text
