"""Steps, and the API that step bodies use. ``definition`` is the entry point.

The payload of a heartbeat or a checkpoint may carry a *note*, with the bookkeeping that lets a
later attempt match its calls of ``fa.compute`` with the recorded ones.
"""
