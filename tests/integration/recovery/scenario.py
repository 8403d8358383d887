"""Uses every feature that keeps state, once before and once after a backup.

Each `Round` records what was really done. The tests compare the consortium with that record.
"""

import json
import re
import uuid
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx2
from support import id_tokens
from support.cluster import build_command
from support.runbook_commands import page_command

from integration.recovery.consortium import (
    CONSUMER,
    DAY_S,
    PARTIES,
    PORTAL,
    PROVIDER,
    WAIT_S,
    RecoveryConsortium,
    get_error_code,
    in_parallel,
    ok,
    wait_for,
)

PURPOSE = "dpv:ServiceProvision"
RESIDENTS = [f"SYN-{number:04}" for number in range(2_000)]
LIMITS = ("exchanges", "rows", "subjects")


@dataclass(frozen=True)
class Access:
    """An exchange that released one person's data to the consumer. A gateway learns no id."""

    person: str
    grant_id: str
    exchange_id: str | None = None


@dataclass(frozen=True)
class Consent:
    person: str
    consumer: str
    consent_id: str


@dataclass(frozen=True)
class Round:
    """One use of every feature. Each has its own person, so that tests cannot affect each other.

    Attributes:
        lookups: Made under `held_grant`, which is under a legal hold.
        bundle: The evidence bundle of the first lookup.
        deferred: Hidden from the person for half a day.
        exhausted_grants: For each of `LIMITS`, a grant whose limit of one has been used.
        revoked_token: The name of a token that the provider has revoked.
    """

    held_grant: str
    lookups: list[Access]
    reported: Access
    deferred: Access
    revoked_grant: str
    exhausted_grants: dict[str, str]
    export_grant: str
    consents: list[Consent]
    withdrawn: list[Consent]
    write_key: str
    bundle: Path
    revoked_token: str


class Scenario:
    """What stewards, applications and data subjects do. Creating it plays both rounds."""

    def __init__(self, consortium: RecoveryConsortium) -> None:
        self.consortium = consortium
        self.started_ms = consortium.now_ms()
        self._people = iter(RESIDENTS)
        self._configure_nodes()
        consortium.start()
        self._publish()
        self.create_grant(dataset="bookings", fields=["book"])
        self.general_grant = self.create_grant()
        # A portal can also be a consumer, and then loses both roles' data at once.
        self.consent_grants = {
            name: self.create_grant(name, legal_basis="dpv:Consent") for name in (CONSUMER, PORTAL)
        }

        self.before = self._play_round("before")
        consent = self.give_consent(CONSUMER)
        in_parallel(self._back_up, PARTIES)
        self.after = self._play_round("after")
        # The backup has this consent in a state that is no longer true.
        self.after.withdrawn.append(self.withdraw(consent))
        self.rounds = (self.before, self.after)

        # This backup has every tag key, even that of the portal's grant. It lacks only receipts.
        self.wait_for_index(self.started_ms)
        self._back_up(PROVIDER, "recent")
        self.after.lookups.append(self._access(self.after.held_grant))
        self.wait_for_index(consortium.now_ms())
        for access in (*self.before.lookups, *self.after.lookups):
            assert self.list_accesses(access.person) == [access.grant_id]

    def _configure_nodes(self) -> None:
        consortium = self.consortium
        rows = consortium.folder / "residents.csv"
        rows.write_text("id_number,name\n" + "".join(f"{x},Name of {x}\n" for x in RESIDENTS))
        for node in consortium.list_nodes(PROVIDER):
            source = {"kind": "csv", "dataset": "residents", "path": str(rows)}
            consortium.cluster.add_source(node.name, source)
        for node in consortium.list_nodes(PORTAL):
            (node.folder / "client.secret").touch(mode=0o600)
            (node.folder / "client.secret").write_text("made-up")
            settings = f'public_url = "{node.url}"\nmy_data_secret_file = "client.secret"'
            settings += f'\nmy_data_issuer = "{consortium.issuer.url}"'
            consortium.configure(node, f"[console]\n{settings}")
            consortium.add_token(node, "portal", role="portal")
        for node in consortium.list_nodes(PROVIDER):
            for name in ("before", "after"):
                consortium.add_token(node, name, role="steward")

    def _publish(self) -> None:
        """Publish a table, a table behind a gateway and a service, and open the portal."""
        consortium = self.consortium
        table = {
            "title": "Residents",
            "fields": [{"name": x, "type": "text", "meaning": x} for x in ("id_number", "name")],
            "subject_field": "id_number",
            "subject_kinds": {"id_number": "resident"},
            "classification": "personal",
            "sharing": "conditional",
        }
        for dataset in ({"name": "residents"}, {"name": "gateway", "delivery": "external"}):
            ok(consortium.post(PROVIDER, "steward", "/v1/datasets", table | dataset))
        issuer = id_tokens.issuer_json(url=consortium.issuer.url, portal=PORTAL)
        (consortium.folder / "issuer.json").write_text(json.dumps(issuer))
        consortium.pass_proposal(
            page_command("concordat consortium propose add-issuer", guide="governance.md")
        )
        self._publish_service()
        consortium.catch_up()

    def _publish_service(self) -> None:
        consortium = self.consortium
        schema = {"type": "object", "properties": {"number": {"type": "string"}}}
        body = {"description": "a booking", "content": {"application/json": {"schema": schema}}}
        operation = {"operationId": "book", "requestBody": body, "responses": {"200": body}}
        description = {
            "openapi": "3.1.0",
            "info": {"title": "Bookings", "version": "1"},
            "paths": {"/bookings": {"post": operation}},
        }
        file = consortium.folder / "bookings.json"
        file.write_text(json.dumps(description))
        first, *others = consortium.list_nodes(PROVIDER)
        config = first.folder / "node.toml"
        previous = config.read_text()
        command = build_command(
            *("concordat", "dataset", "add-service", str(file), "--name=bookings", "--yes"),
            *(f"--config={config}", f"--service-url={consortium.service.url}"),
            *("--classification=internal", "--sharing=conditional"),
        )
        consortium.run_as(PROVIDER, "steward", command)
        for node in others:
            consortium.configure(node, config.read_text().removeprefix(previous))
            ok(consortium.post(node.name, "steward", "/v1/sources/reload"))

    def _play_round(self, name: str) -> Round:
        consortium = self.consortium
        lookup = self._access(self.create_grant())
        self._act_on_grant(lookup.grant_id, "hold")
        revoked_grant = self._access(self.create_grant()).grant_id
        self._act_on_grant(revoked_grant, "revoke")
        exhausted_grants = {
            limit: self._access(self.create_grant(limits={f"{limit}_max": 1})).grant_id
            for limit in LIMITS
        }
        until_ms = consortium.now_ms() + 1000 * DAY_S // 2
        deferred_grant = self.create_grant(disclosure="deferred", deferred_until_ms=until_ms)
        export_grant = self.create_grant(modes=["export"])
        self.export(export_grant)
        write_key = str(uuid.uuid4())
        ok(self.book(write_key))
        bundle = consortium.folder / f"{name}.bundle.json"
        bundle.write_bytes(self.fetch_bundle(lookup).raise_for_status().content)
        revoke = page_command("concordat-node token revoke benefits-app", {"benefits-app": name})
        consortium.run(revoke, cwd=consortium.list_nodes(PROVIDER)[0].folder)
        played = Round(
            held_grant=lookup.grant_id,
            lookups=[lookup],
            reported=self.report(self.create_grant(dataset="gateway"), self.pick_person()),
            deferred=self._access(deferred_grant),
            revoked_grant=revoked_grant,
            exhausted_grants=exhausted_grants,
            export_grant=export_grant,
            consents=[self.give_consent(each) for each in self.consent_grants],
            withdrawn=[self.withdraw(self.give_consent(each)) for each in self.consent_grants],
            write_key=write_key,
            bundle=bundle,
            revoked_token=name,
        )
        consortium.sync_mirror()
        return played

    def _back_up(self, name: str, label: str = "nightly") -> None:
        instead = {
            "/var/backups/concordat/housing.backup": self.consortium.folder / f"{name}.{label}"
        }
        command = page_command("concordat-node backup /var", instead)
        self.consortium.run(command, cwd=self.consortium.nodes[name].folder)

    # Staff.

    def create_grant(self, consumer: str = CONSUMER, **terms: Any) -> str:
        """Request and approve a grant, by default for lookups of residents, and return its id."""
        consortium = self.consortium
        defaults = {
            "provider": PROVIDER,
            "dataset": "residents",
            "fields": ["id_number", "name"],
            "purpose": PURPOSE,
            "legal_basis": "dpv:LegalObligation",
            "applications": ["demo-app"],
        }
        requested = ok(consortium.post(consumer, "steward", "/v1/grants", defaults | terms))
        grant_id: str = requested["record_id"]
        consortium.catch_up()
        ok(consortium.post(PROVIDER, "steward", f"/v1/grants/{grant_id}/approve?version=1"))
        consortium.catch_up()
        return grant_id

    def get_grant(self, grant_id: str) -> Any:
        return ok(self.consortium.get(PROVIDER, "steward", f"/v1/grants/{grant_id}"))

    def _act_on_grant(self, grant_id: str, action: str) -> None:
        path = f"/v1/grants/{grant_id}/{action}"
        ok(self.consortium.post(PROVIDER, "steward", path, {"reason": "a lawsuit"}))

    def list_recipients(self, person: str) -> dict[str, str]:
        """Return the reasons in the officer's list of recipients, by abbreviated grant id."""
        node = self.consortium.nodes[PROVIDER]
        headers = {"Sec-Fetch-Site": "same-origin"}
        with httpx2.Client(
            headers=headers, trust_env=False, timeout=WAIT_S, follow_redirects=True
        ) as browser:
            secret = {"secret": node.tokens["dpo"]}
            home = browser.post(f"{node.url}/console", data=secret)
            [csrf_token] = set(re.findall('name="csrf_token" value="([^"]+)"', home.text))
            form = {"identifiers": person, "reason": "a letter", "copy": "officer"}
            page = browser.post(home.url, data=form | {"csrf_token": csrf_token})
        rows = re.findall(r'"Reason">([^<]+).*"Grant">(\w+)', page.raise_for_status().text)
        return {grant: reason for reason, grant in rows}

    # Applications.

    def look_up(self, grant_id: str, person: str, consumer: str = CONSUMER) -> httpx2.Response:
        """Request a person's row. Her identifier also serves as the case number."""
        query = {"where": {"id_number": person}}
        body = {"grant_id": grant_id, "purpose": PURPOSE, "case": person, "query": query}
        response = self.consortium.post(consumer, "app", "/v1/exchanges", body)
        assert response.is_success == (f"Name of {person}" in response.text), response.text
        return response

    def rely_on(self, consent: Consent) -> httpx2.Response:
        return self.look_up(self.consent_grants[consent.consumer], consent.person, consent.consumer)

    def _access(self, grant_id: str) -> Access:
        person = self.pick_person()
        return Access(person, grant_id, ok(self.look_up(grant_id, person))["exchange_id"])

    def report(self, grant_id: str, person: str) -> Access:
        """Report an exchange of the provider's gateway, always with the same message id."""
        body = {"grant_id": grant_id, "id": "message-1", "subjects": [person]}
        result = ok(self.consortium.post(PROVIDER, "reporter", "/v1/reports", body))
        assert result["refusals"] == []
        return Access(person, grant_id)

    def export(self, grant_id: str) -> list[str]:
        """Export the residents, and return their identifiers in order."""
        consortium = self.consortium
        body = {"grant_id": grant_id, "purpose": PURPOSE, "case": "N-1", "format": "csv"}
        job = ok(consortium.post(CONSUMER, "app", "/v1/exports", body))
        path = f"/v1/exports/{job['export_id']}"
        wait_for(
            lambda: ok(consortium.get(CONSUMER, "app", path))["state"] in ("ready", "failed"),
            "the export",
        )
        file = consortium.get(CONSUMER, "app", f"{path}/content")
        assert file.is_success, file.text
        return sorted(line.split(",")[0].strip('"') for line in file.text.splitlines()[1:])

    def book(self, key: str) -> httpx2.Response:
        path = f"/v1/services/{PROVIDER}/bookings/bookings"
        return self.consortium.post(CONSUMER, "app", path, {"number": key}, key=key)

    def count_executions(self, key: str) -> int:
        """Return how often the service itself has received a booking."""
        return sum(key.encode() in call.body for call in self.consortium.service.calls)

    def fetch_bundle(self, access: Access) -> httpx2.Response:
        return self.consortium.get(CONSUMER, "app", f"/v1/exchanges/{access.exchange_id}/bundle")

    # Data subjects.

    def pick_person(self) -> str:
        """Return a resident who has not taken part yet."""
        return next(self._people)

    def give_consent(self, consumer: str) -> Consent:
        """Have a new person consent, and look her up."""
        consortium, person = self.consortium, self.pick_person()
        body = {"grant_id": self.consent_grants[consumer]}
        offer = ok(consortium.post(PORTAL, "portal", "/v1/my-data/consents/terms", body))
        terms = offer["terms"]
        ok(consortium.post_as_person(person, "consents", nonce=offer["nonce"], terms=terms))
        consent = Consent(person, consumer, terms["consent_id"])
        ok(self.rely_on(consent))
        return consent

    def withdraw(self, consent: Consent) -> Consent:
        """Withdraw a consent, and check that the very next lookup is refused."""
        path = f"consents/{consent.consent_id}/withdraw"
        ok(self.consortium.post_as_person(consent.person, path))
        assert get_error_code(self.rely_on(consent)) == "consent-required"
        return consent

    def list_consents(self, person: str) -> list[str]:
        """Return the status of each consent that the portal shows to a person."""
        listed = ok(self.consortium.post_as_person(person, "consents/list"))
        return [each["status"] for each in listed["consents"]]

    def read_access_log(self, person: str) -> list[Any]:
        """Return the page of each period of a person's access log."""
        pages = [ok(self.consortium.post_as_person(person, "access-log"))]
        for period in pages[0]["periods"]:
            if period != pages[0]["period"]:
                page = self.consortium.post_as_person(person, "access-log", period=period["number"])
                pages.append(ok(page))
        return pages

    def list_accesses(self, person: str) -> list[str]:
        """Return the grant of each exchange in a person's access log, without her own visits."""
        entries = [entry for page in self.read_access_log(person) for entry in page["entries"]]
        exchanges = [entry for entry in entries if entry["kind"] == "exchange"]
        return [entry["grant_id"] for entry in exchanges for _ in entry["receipts"]]

    def wait_for_index(self, until_ms: int) -> None:
        """Wait until the provider serves usage indexes that cover everything before a time."""
        person = self.pick_person()

        def is_indexed(page: Any) -> bool:
            if page["period"]["start_ms"] > until_ms:
                return True  # on a quarter's last day, a clock that is ahead opens the next one
            needed_ms = min(until_ms, page["period"]["end_ms"])
            indexes = [each["index"] for each in page["providers"] if each["index"]]
            return any(index["until_ms"] >= needed_ms for index in indexes)

        wait_for(lambda: all(map(is_indexed, self.read_access_log(person))), "a usage index")
