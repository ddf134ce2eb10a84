"""Looks after the database connections that steps open through an object-relational mapper (ORM).

A node may run a thousand steps at once, in threads that are reused. Without help, they would
exhaust a database's connections, and inherit each other's sessions.

- ``interface``: what an ORM has to provide.
- ``attempts``: what the runners of steps call. It passes each call on to all ORMs.
- ``django`` and ``sqlalchemy``: the two implementations.
- ``connection_users``: finds the attempt that asks for a connection.
- ``node_share``: lets a node and its worker processes count each other's connections.

This package is not in ``ext``, because it must also protect a program that uses an ORM in its steps
without any integration. For the same reason, nothing here imports an ORM before the program does.
"""
