"""A reference model of access policies, independent of the Cedar engine.

A policy is a list of rules, each of which permits or forbids a request if all its conditions are
true. `to_cedar` renders the policy as a provider would publish it, and `evaluate` computes the
verdict that the engine must reach for that text.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

DAY_MS = 86_400_000


@dataclass(frozen=True)
class Condition:
    """A condition on a request. `attribute` is a key of `CEDAR` and `PREDICATES`."""

    attribute: str
    value: Any

    def to_cedar(self) -> str:
        """Render the condition in Cedar."""
        return CEDAR[self.attribute].format(self.value)

    def matches(self, inputs: PolicyInput) -> bool:
        """Return whether the request satisfies the condition."""
        return PREDICATES[self.attribute](inputs, self.value)


@dataclass(frozen=True)
class PolicyInput:
    """A request with its consumer and the dataset's classification and sharing class."""

    consumer: str
    request: Any
    classification: str
    sharing: str


CEDAR = {
    "consumer": 'principal == Department::"{}"',
    "purpose": 'context.purpose == "{}"',
    "field": 'context.fields.contains("{}")',
    "days": "context.days <= {}",
    "rows": "context.rows_max > 0 && context.rows_max <= {}",
    "onward": "context.onward == {}",
    "sharing": 'resource.sharing == "{}"',
    "classification": 'resource.classification == "{}"',
}


def _within_days(inputs: PolicyInput, days: int) -> bool:
    return inputs.request.valid_until_ms - inputs.request.valid_from_ms <= days * DAY_MS


def _within_rows(inputs: PolicyInput, rows: int) -> bool:
    return 0 < inputs.request.limits.rows_max <= rows


PREDICATES: dict[str, Callable[[PolicyInput, Any], bool]] = {
    "consumer": lambda inputs, name: inputs.consumer == name,
    "purpose": lambda inputs, name: inputs.request.purpose == name,
    "field": lambda inputs, name: name in inputs.request.fields,
    "days": _within_days,
    "rows": _within_rows,
    "onward": lambda inputs, value: inputs.request.onward == (value == "true"),
    "sharing": lambda inputs, value: inputs.sharing == value,
    "classification": lambda inputs, value: inputs.classification == value,
}


@dataclass(frozen=True)
class Rule:
    """One rule of a policy, identified by `number`."""

    number: int
    permits: bool
    conditions: tuple[Condition, ...]

    @property
    def name(self) -> str:
        """The rule's Cedar `@id`."""
        return f"rule-{self.number}"


Rules = tuple[Rule, ...]


def to_cedar(rules: Rules) -> str:
    """Render a policy as a Cedar document."""
    statements = []
    for rule in rules:
        effect = "permit" if rule.permits else "forbid"
        when = " && ".join(f"({each.to_cedar()})" for each in rule.conditions)
        statements.append(
            f'@id("{rule.name}") {effect}(principal, action, resource) when {{ {when} }};'
        )
    return "\n".join(statements)


def evaluate(rules: Rules, inputs: PolicyInput) -> tuple[str, tuple[str, ...]]:
    """Return the verdict and the rules that determine it. Forbid overrides permit."""
    matching = [rule for rule in rules if all(each.matches(inputs) for each in rule.conditions)]
    for verdict, permits in (("forbid", False), ("permit", True)):
        names = sorted(rule.name for rule in matching if rule.permits is permits)
        if names:
            return verdict, tuple(names)
    return "steward", ()


def random_policy(rng: random.Random, names: tuple[str, ...], purposes: tuple[str, ...]) -> Rules:
    """Generate a random policy."""
    values = {
        "consumer": names,
        "purpose": purposes,
        "field": ("district", "insured", "person"),
        "days": (1, 20, 90),
        "rows": (20, 1_000),
        "onward": ("true", "false"),
        "sharing": ("open", "conditional"),
        "classification": ("personal", "sensitive"),
    }
    rules = []
    for number in range(rng.randint(1, 4)):
        permits = rng.random() < 0.7
        attributes = rng.sample(sorted(values), rng.randint(1, 2 if permits else 3))
        conditions = tuple(
            Condition(attribute, rng.choice(values[attribute])) for attribute in attributes
        )
        rules.append(Rule(number, permits, conditions))
    return tuple(rules)
