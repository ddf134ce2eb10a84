"""Keyed actors: objects whose attributes are stored, and that handle one message at a time.

An actor's state is stored as *rows*: pairs of a key and a value, both bytes, sorted by key. An
empty value means that the row does not exist. An ordinary attribute is a single row. A ``Map`` or a
``Log`` has a *head* row with its bookkeeping, and a row for each *entry* under its *packed* key,
which is the key as sortable bytes. The *shape* of a key records its type: the name of a class, an
empty string for a plain type, or a list of shapes for a tuple.

A message runs under the rules of the level at which it began, also in a replay. If its code cannot
read the state, the message is not consumed, and the actor is parked.
"""
