"""Queries the health of other nodes over the peer port."""

import msgspec

from ledger.genesis import GenesisFile
from node.errors import ConfigInvalid
from node.replication.credentials.identity import Identity
from node.replication.peers import DialFailure, PeerLimits, PeerUnavailable, RpcError
from node.replication.peers.dialer import Dialer, Resolver, explain_dial_error
from node.replication.peers.frames import PROTOCOL_VERSION, Hello
from node.replication.peers.single_request import call_address

RESPONSE_TIMEOUT_S = 5.0
"""Timeout for connecting to a node, and for its response, in seconds."""


_NO_RESPONSE_REMEDY = (  # members do not respond to nodes that the ledger does not list
    "If this node has not been admitted yet, complete that first. Otherwise ask that "
    "department's operator to check its log."
)


NO_RESPONSE = DialFailure("it does not respond", _NO_RESPONSE_REMEDY)


class PeerProbe:
    """Sends one-off RPC requests to nodes, authenticated with this node's keys."""

    def __init__(self, identity: Identity, genesis: GenesisFile) -> None:
        self.genesis = genesis
        self._tls_seed = identity.tls_seed
        self._hello = Hello(PROTOCOL_VERSION, genesis.ledger_id, identity.node_id, "rpc")
        self._resolver = Resolver()

    async def request[Response: msgspec.Struct](
        self,
        address: str,
        tls_key: bytes,
        response_type: type[Response],
        *,
        method: str,
        body: bytes = b"",
    ) -> Response | DialFailure:
        """Return the response of the node at `address` (host:port), or the reason for the failure.

        Args:
            tls_key: The node's 32-byte public key. Any other key is rejected.
            response_type: The type into which the JSON response is decoded.
        """
        try:
            _, connection = await Dialer(address).connect(
                self._resolver, timeout_s=RESPONSE_TIMEOUT_S
            )
            connection.close()
            return msgspec.json.decode(
                await call_address(
                    address,
                    method,
                    body,
                    tls_seed=self._tls_seed,
                    hello=self._hello,
                    limits=PeerLimits(),
                    resolver=self._resolver,
                    timeout_s=RESPONSE_TIMEOUT_S,
                    tls_key=tls_key,
                ),
                type=response_type,
            )
        except PeerUnavailable, RpcError, msgspec.DecodeError, RecursionError:
            return NO_RESPONSE
        except (OSError, UnicodeError, ConfigInvalid) as error:
            return explain_dial_error(error)
