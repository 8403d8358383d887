"""The documentation says what each direct dependency is for."""

import re
import tomllib
from itertools import chain

from packaging.requirements import Requirement
from support.paths import PROJECT


def test_table_lists_exactly_the_direct_dependencies() -> None:
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text("utf-8"))["project"]
    declared = chain(project["dependencies"], *project["optional-dependencies"].values())
    page = (PROJECT / "docs" / "internals" / "dependencies.md").read_text("utf-8")
    first_column = " ".join(re.findall(r"^\| (`.*?) \|", page, re.M))
    listed = set(re.findall(r"`(.+?)`", first_column))
    assert listed == {Requirement(each).name for each in declared}
