"""Reads the HTTP messages of service calls, without any I/O.

The node and the service must never read a request differently, so anything ambiguous is refused.
The consumer's node reads a request to refuse bad input early. The provider's node reads it again,
because it does not trust the consumer's.

`messages` has the types, `calls` the entry points, and `rest` and `soap` the two protocols.
`xroad`, `multipart`, `headers`, `bodies`, `json` and `xml` read the parts of a message.
`error_bodies` replaces or searches a service's errors.
`subrequests` reads a call from a reverse proxy's authorization subrequest.
"""
