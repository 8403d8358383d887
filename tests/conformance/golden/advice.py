"""What to do instead of a breaking change, for each kind of part in a snapshot."""

_NEW_RULES = (
    "N must be above the last release's rules version and at most RULES_SUPPORTED, so increment "
    "that if no unreleased version exists yet."
)

_RENAMES = "If you only renamed a class or an array's field, add it to RENAMED in interfaces.py."

ADVICE = {
    "ledger": (
        "Instead, keep what was released, and declare each addition with a rules version N. Append "
        "a field with a default and `later = (N,)`. Declare an enumeration's value with "
        '`later_values = {"field": {"value": N}}` on each format that holds it. Give a union '
        "member, a consortium setting or a contract `since = N`, and keep a changed contract's old "
        "version as `previous`. To change a type or a limit, append a new field. "
        f"{_NEW_RULES} {_RENAMES}"
    ),
    "sealed": (
        "This format is sealed: older software must read it even after new rules take effect. "
        "Instead, leave it as it is, and put the data in a new peer message, record kind or state "
        f"value with `since = N`, or in a new kind of proof statement. {_RENAMES}"
    ),
    "envelope": (
        "Older verifiers must read the envelope of every proof file. Instead, add a member to a "
        "statement, or add a kind of statement."
    ),
    "file": (
        "Existing files must stay canonical, and older software must read the files that use "
        "nothing new. Instead, keep the released members, and append one that is omitted while it "
        "is unused: `name: T | UnsetType = UNSET`. A new kind of statement or a new value of an "
        f"enumeration is allowed too. {_RENAMES}"
    ),
    "local": (
        "The previous release must still read this, for example after a rollback. Instead, append "
        "a field with a default, if the struct ignores unknown fields. Otherwise store the data "
        "under a new key. Write a new enumeration value or union member only once rules version N "
        "is in force, "
        f"and declare it with `later_values` or `since`. {_NEW_RULES} If the release migrates the "
        f"store, say so in CHANGELOG.md and add the part to MIGRATED in interfaces.py. {_RENAMES}"
    ),
    "store": (
        "Existing stores use these keys. Instead, add a new prefix or mark, which the previous "
        "release ignores. If the release migrates the store, say so in CHANGELOG.md and add the "
        "part to MIGRATED in interfaces.py."
    ),
    "rule": (
        "Old and new nodes would disagree about what is valid. Instead, keep this value for the "
        "released rules, and add a second one that applies from rules version N. "
        f"{_NEW_RULES}"
    ),
    "domain": (
        "Existing signatures and hashes would no longer verify. Instead, keep this string, and add "
        "a new one for the new purpose."
    ),
    "method": (
        "Nodes of the previous release call this method. Instead, keep serving it, and add a new "
        "method."
    ),
    "interface": (
        "Applications, scripts and configuration files rely on this, so it may only grow. Instead, "
        "keep it, and add an optional input, or a new route, command, setting, code or method."
    ),
}

EXECUTION_ADVICE = (
    "Old and new nodes would compute different blocks, and audits of existing ledgers would fail. "
    "Instead, keep the released behaviour, and apply yours only from rules version N: register a "
    "new version of the contract with `since = N` and the old one as `previous`, or test "
    f"`context.rules`. {_NEW_RULES}"
)
