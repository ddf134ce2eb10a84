"""The parts of a released manual that no longer work, each with its upgrade step."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from attrs import frozen


@frozen
class Break:
    """An intended break.

    Attributes:
        gain: what the users of the broken program get in return.
        step: the sentence of ``docs/changelog.md`` that tells them what to do.
        error: the words with which the program's error names that step.
    """

    gain: str
    step: str
    error: str


BREAKS = {
    ("0.9.0", "fragments", "docs/guides/http_api.md"): Break(
        gain="The mount was open to everybody, because a service's login does not cover mounts.",
        step="Pass a function that [says who may use the mount]",
        error="write fa.web.api(client, app, allow=is_staff)",
    ),
}
"""By version, check and part. The checks are the arguments of ``works`` in the tests."""


@contextmanager
def works(version: str, check: str, part: str) -> Iterator[None]:
    """The block must pass, or fail with the listed error if the part is listed as broken."""
    listed = BREAKS.get((version, check, part))
    if listed is None:
        yield
        return
    with pytest.raises(AssertionError) as failure:
        yield
    assert listed.error in str(failure.value)
