"""Reads the HTTP messages of service calls, without any I/O.

A call gives the same result as a direct call, or says why not. The node is strict only about what
it must read: the operation, the persons and the withheld fields (decision record 0053). The
consumer's node reads a request to refuse bad input early. The provider's node reads it again,
because it does not trust the consumer's.

A call passes through three modules: `calls` parses the request, `restrictions` applies the grant
to it, and `responses` decides what is released. `messages` has their types.

`rest` and `soap` are the two protocols, and `urls` rewrites links. `subrequests` reads a call from
a reverse proxy's authorization subrequest. The other modules each read one part of a message.
"""
