"""The messages between clients and nodes and between nodes, and their validation.

This package lies below both ``client`` and ``cluster``, so a client never imports the engine. Start
with ``requests``, and with ``validation`` for the checks that a node applies to a request. The tag
and the fields of a released message never change.

A request's class attributes without an annotation are not sent. ``needs`` is the role that the
caller must have, and ``span`` is a template for the name of the request's tracing span. ``level``
is the lowest level that understands the request, and ``feature`` names it in the error if a node is
too old.
"""
