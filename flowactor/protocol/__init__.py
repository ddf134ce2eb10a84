"""The messages between clients and nodes and between nodes, and their validation.

This package lies below both ``client`` and ``cluster``, so a client never imports the engine. Start
with ``requests``, and with ``validation`` for the checks that a node applies to a request. The tag
and the fields of a released message never change.
"""
