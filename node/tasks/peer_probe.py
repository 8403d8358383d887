"""Queries the health of other nodes over the peer port."""

from typing import TypeVar

import msgspec

from consensus.messages import PROTOCOL_VERSION
from ledger.genesis import GenesisFile
from node.credentials.identity import Identity
from node.errors import ConfigInvalid
from node.peers import DialFailure, PeerLimits, PeerUnavailable, RpcError
from node.peers.dialer import Dialer, Resolver, why_missing
from node.peers.frames import Hello
from node.peers.handshake import SOFTWARE
from node.peers.one_shot import ask_stranger

ANSWER_S = 5.0
"""Longest wait for an answer of this node or another one, in seconds."""


_ADMITTED_FIRST = (  # members answer no node that the ledger does not name
    "If this node still has to be admitted, that comes first. If not, that department's operator "
    "sees its log."
)


_SILENT = DialFailure("it does not answer", _ADMITTED_FIRST)


Answer = TypeVar("Answer", bound=msgspec.Struct)


class PeerProbe:
    """Questions to nodes, in the name of this node."""

    def __init__(self, identity: Identity, genesis: GenesisFile) -> None:
        self.genesis = genesis
        self._seed = identity.tls_seed
        self._hello = Hello(PROTOCOL_VERSION, genesis.ledger_id, identity.node_id, "rpc", SOFTWARE)
        self._names = Resolver()

    async def ask(
        self, address: str, tls_key: bytes, form: type[Answer], *, method: str, body: bytes = b""
    ) -> Answer | DialFailure:
        """Return the answer of the node at host:port, or the reason why there is none.

        tls_key: the node's public key, 32 bytes. No other one is believed. form: of the answer,
        which is JSON.
        """
        try:
            _, connection = await Dialer(address).connect(self._names, timeout_s=ANSWER_S)
            connection.close()
            return msgspec.json.decode(
                await ask_stranger(
                    address,
                    method,
                    body,
                    tls_seed=self._seed,
                    hello=self._hello,
                    limits=PeerLimits(),
                    names=self._names,
                    timeout_s=ANSWER_S,
                    tls_key=tls_key,
                ),
                type=form,
            )
        except (PeerUnavailable, RpcError, msgspec.DecodeError, RecursionError):
            return _SILENT
        except (OSError, UnicodeError, ConfigInvalid) as error:
            return why_missing(error)
