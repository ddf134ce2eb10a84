"""Speeds up the codec for ordinary values, with generated code for each type and with copies.

- A *bare* hint has been through ``payloads.types.bare``, which removes wrappers like ``Annotated``.
- Its *shape* selects the template for its code. ``list[Order]`` has the shape ``LIST``, and its
  function calls the function for ``Order``, whose shape may be ``OBJECT`` or ``MODEL``.
- An *atom* is None, or a ``bool``, ``int``, ``float``, ``str`` or ``bytes``.
- A *plain tree* consists only of lists, dicts and atoms, so it needs no conversion at all.
"""
