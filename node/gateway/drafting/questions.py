"""What a proposal raises instead of guessing."""

from collections.abc import Mapping
from typing import Any


class AmbiguousSetting(Exception):
    """The file fits several values of a setting, so a person must choose.

    Attributes:
        choices: An illustration for each value.
    """

    def __init__(self, setting: str, choices: Mapping[str, str]) -> None:
        super().__init__(f"the file does not determine the setting {setting}")
        self.setting, self.choices = setting, choices


class DeclarationRequired(Exception):
    """A guess could drop a row, erase a value or serve a total. The message may quote the file.

    Attributes:
        choices: For each way to read the file, what it does and the settings that declare it.
    """

    def __init__(self, problem: str, choices: Mapping[str, Mapping[str, Any]]) -> None:
        super().__init__(problem)
        self.choices = choices
