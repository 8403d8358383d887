"""Contracts: the rules that accept or refuse records, and change the state.

A contract is a function of the state just before a record, the record's header, its document if it
has one, and the block's time and height. It writes to the state and returns None, or it returns a
refusal (`contracts.refusals`). It reads no clock, no list and no attached items, so every node and
every auditor gets the same result.

    consortium    members: departments, nodes, keys, voters, settings, rules in force
    governance    proposals and ballots
    membership    the actions that ballots decide
    keys          record keys that a department adds and revokes by itself
    catalog       datasets, their fields, and queries on them
    offers        publication, change and withdrawal of datasets
    grants        rights to read data, for a purpose, on a legal basis, until a time
    limits        limits of a grant: amounts, rate, hours
    lifecycle     the records that change a grant's status
    policies      rules by which a provider decides without a person
    emergencies   emergency grants, started by two people and reviewed afterwards
    questions     questions between departments, and their answers
    calendars     working days
    vocabularies  purposes and legal bases
    adoption      the calendar and the vocabulary in force
    exchanges     receipts, acknowledgements, denials, voids, and commitments to content
    registry      the contract for each kind of record
    machine       execution of a whole entry: checks, contracts, the block
    state         keys and values of the state, and the context of one record
"""
