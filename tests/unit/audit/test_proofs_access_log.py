"""`audit.proofs.access_log`: a log is never called complete once a service was called."""

from support.access_logs import PatientRegister

from audit.proofs.verify import VerifiedProof, check_proof


def verify_log(register: PatientRegister, person: str, *, confirmed: bool = True) -> VerifiedProof:
    register.publish_index(confirmed=confirmed)
    return check_proof(register.prove(register.build_log(person)), register.branch.genesis)


def build_called_register() -> PatientRegister:
    register = PatientRegister()
    grant_id = register.add_service_grant()
    register.exchange(grant_id, {"ADA": ("move",)}, "write")
    register.exchange(grant_id, {}, "read")
    return register


def test_service_that_was_never_called_leaves_the_log_complete() -> None:
    register = PatientRegister()
    register.add_service_grant()
    register.exchange(register.add_grant(), {"ADA": ("name",)})
    facts = verify_log(register, "ADA").facts
    assert (facts["has_all_lookups"], facts["is_complete"], facts["notices"]) == (True, True, [])


def test_call_is_an_entry_for_the_person_whom_a_locator_found() -> None:
    facts = verify_log(build_called_register(), "ADA").facts
    assert [(each["mode"], each["fields"]) for each in facts["accesses"]] == [("write", ["move"])]
    assert (facts["has_all_lookups"], facts["is_complete"]) == (True, False)


def test_every_call_is_counted_for_everybody() -> None:
    verified = verify_log(build_called_register(), "BEN")
    [notice] = verified.facts["notices"]
    assert (notice["calls"], notice["searches"], verified.facts["accesses"]) == (2, 0, [])
    assert (verified.facts["has_all_lookups"], verified.facts["is_complete"]) == (True, False)
    text = " ".join(verified.sentences)
    assert "may call get, move of health/persons" in text and "Calls: 2." in text
    assert "without having an entry" in text and "log is complete" not in text


def test_unconfirmed_index_does_not_prove_the_lookups() -> None:
    assert not verify_log(build_called_register(), "ADA", confirmed=False).facts["has_all_lookups"]
