"""The reference codec of user values, and its input checks. ``api`` is the entry point.

``encoder`` and ``decoder`` convert between values and wire forms. ``guard``, ``input_shape`` and
``input_work`` protect a node from a caller's input, and do nothing for recorded values.

A payload has one of three layouts. The *first form* comes from the first release, and loses details
such as time zones. The *exact form* adds them in annotations (``forms``). The *compact form* has
the same information in fewer bytes (``compact_form``).

A *plain class* is one whose constructor, called with an object's fields, gives an equal object.

Calls of the codec can nest, so whoever changes a field of ``CALL`` restores it afterwards.
"""
