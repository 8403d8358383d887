"""Contracts: the deterministic rules that validate records and update the ledger state.

A contract is a function of the state just before a record, the record's header, its document (if
any), and the block's time and height. It either writes to the state and returns None, or returns a
`Refusal`. It reads no clock, no list and no attached items, so every node and every auditor
computes the same result. Start reading at `contracts.state_machine`.

    state_machine      block execution: envelope checks, then each record's contract
    registry           the contract for each record kind
    state              state keys, the write overlay, and the context passed to a contract
    refusals           refusal codes with their meanings and remedies
    admission          what a node refuses to submit, because it can have no effect
    text_formatting    counts and untrusted text in messages

    consortium         departments, nodes, keys, voters, settings and the rules version
    governance         proposals and ballots
    membership         the actions that a governance vote executes
    keys               record key rotation and recovery, node addresses
    issuers            trusted OpenID Connect providers
    shared_documents   publication and adoption of the calendar and the vocabulary
    calendars          working days
    vocabularies       purposes and legal bases
    successor_ledger   disaster recovery on a new ledger

    catalogue          datasets, their fields, and queries on them
    dataset_lifecycle  publishing, changing and withdrawing datasets
    services           REST and SOAP services, their operations and calls
    service_rules      what a valid service is, and how it may change
    grants             permissions to read data, and their validity
    grant_lifecycle    the records that change a grant's status
    application_grants the grants that each application has or had on a dataset
    limits             a grant's quotas, rate limit and hours
    access_modes       lookups, searches and exports
    row_filters        conditions that a grant adds to every query
    policies           automatic decisions on grant requests
    policy_pauses      revocations and suspensions that a policy cannot override
    emergencies        break-glass grants

    exchanges          receipts, acknowledgements, denials, voids, and content commitments
    external_exchanges exchanges that a provider's own gateway carries out
    writes             requests and outcomes of service calls that change something
    subjects           subject tags and their keys
    periods            retention periods, and those in which a provider's data was accessed
    usage_index        the index from subject tags to receipts, and its recounts
    consents           data subjects' consents and their withdrawal
    retention          when openings and tags expire, legal holds, and their destruction
    admin_events       the admin audit log
"""
