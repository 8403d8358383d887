"""Selects the copy of the Python client that the node and the commands use.

The server does not depend on the distribution `concordat-client`, because installers would look for
that name in the public index. Its wheel contains the client as `common._client` instead, which
cannot collide with a client that an application installs. A source checkout has only the original.
"""

from importlib.util import find_spec
from typing import TYPE_CHECKING

if TYPE_CHECKING or find_spec("common._client") is None:
    import concordat_client
else:
    from common import _client as concordat_client

__all__ = ["concordat_client"]
