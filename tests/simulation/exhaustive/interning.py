"""Interning: assigns consecutive ids to values in order of first use."""


class Interner[V]:
    """Maps values to ids. `values[id]` is the inverse."""

    def __init__(self) -> None:
        self.values: list[V] = []
        self._ids: dict[V, int] = {}

    def intern(self, value: V) -> int:
        """Return the value's id, assigning a new one on first use."""
        number = self._ids.get(value)
        if number is None:
            number = self._ids[value] = len(self.values)
            self.values.append(value)
        return number
