"""Measures the structure of JSON, whose cost in memory and stack its size alone does not bound."""

JSON_DEPTH_MAX = 32
"""Nesting depth of a request body. Later steps process it recursively."""

TOO_DEEP = f"nested too deeply: more than {JSON_DEPTH_MAX} levels"


def estimate_values(data: bytes) -> int:
    """Return about how many values a JSON text has, without parsing it. It has at most one more."""
    return sum(map(data.count, b"[{,"))


def is_too_deep(value: object) -> bool:
    """Return whether a parsed value is nested more than `JSON_DEPTH_MAX` levels deep."""
    level = [value]
    for _ in range(JSON_DEPTH_MAX + 1):
        containers = (
            item.values() if isinstance(item, dict) else item
            for item in level
            if isinstance(item, dict | list)
        )
        level = [child for container in containers for child in container]
    return bool(level)
