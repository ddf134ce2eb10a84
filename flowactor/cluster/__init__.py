"""Runs a node: connects the pure state machines to each other, to disks and to the network.

From top to bottom, the subpackages are ``api`` (the interface for clients), ``service`` (request
handlers), ``runs``, ``attempts`` and ``workers`` (which execute runs and their steps), ``group``
(Raft groups), ``user_code`` (threads for workflow code) and ``peers`` (the other nodes). The
modules at this level manage the life of a node, from bootstrap to shutdown.
"""
