"""Reads the JSON files that commands take."""

import json
from pathlib import Path
from typing import IO, Any

from cli.output import CommandError
from common.bounded_files import FileLimit, get_file_name
from common.json_structure import TOO_DEEP, is_too_deep
from common.text_files import read_text_file


def read_json_file(source: Path | IO[bytes], limit: FileLimit, remedy: str) -> Any:
    """Parse a user's JSON file.

    Args:
        remedy: What to do if it is not JSON.

    Raises:
        CommandError: It is not JSON, or is nested too deeply.
        OSError: It cannot be read, or exceeds the limit.
    """
    try:
        value = json.loads(read_text_file(source, limit))
        if is_too_deep(value):
            raise RecursionError
    except RecursionError:
        raise CommandError(f"{get_file_name(source)} is {TOO_DEEP}", remedy) from None
    except ValueError as error:
        raise CommandError(f"{get_file_name(source)} is not JSON: {error}", remedy) from None
    return value
