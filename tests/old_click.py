"""Gives the test runner of Click 8.1 the separate streams that it has in later versions."""

import inspect
from functools import partialmethod

from click.testing import CliRunner, Result

if "mix_stderr" in inspect.signature(CliRunner).parameters:
    CliRunner.__init__ = partialmethod(CliRunner.__init__, mix_stderr=False)
    Result.output = property(lambda result: result.stdout + result.stderr)
