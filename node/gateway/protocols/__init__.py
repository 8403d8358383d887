"""Reads the HTTP messages of service calls, without any I/O.

A call gives the same result as a direct call, or says why not. The node is strict about which
operation is called. It finds persons where the steward's locators point, but promises no more
(decision records 0053 and 0056). The consumer's node reads a request to refuse bad input early. The
provider's node reads it again, because it does not trust the consumer's.

`calls` parses the request, and `responses` finds the persons in the response. `messages` has their
types.

`rest` and `soap` are the two protocols, and `urls` rewrites links. `subrequests` reads a call from
a reverse proxy's authorization subrequest. The other modules each read one part of a message.
"""
