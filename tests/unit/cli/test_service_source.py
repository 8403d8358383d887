"""The description of a service as the commands send it."""

from support.service_operations import GET, describe

from cli.service_source import add_declaration
from node.web.handlers.serializers import to_jsonable


def test_node_of_the_previous_release_gets_no_spelling() -> None:
    published = to_jsonable(describe(GET))
    del published["service"]["spelling"]
    changed = add_declaration(published, ["get"], {"parameters": ["language"]})
    assert changed["service"].keys() == published["service"].keys()
