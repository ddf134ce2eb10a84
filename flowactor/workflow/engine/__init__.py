"""The deterministic interpreter that runs workflow code and replays its history.

Start with ``interpreter`` and ``scheduler``. The package ``errors`` stores exceptions, and
``retries`` lets the retry of a failed run reuse its finished calls.
"""
