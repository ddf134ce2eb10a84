"""Conformance suites: the requirements of flowactor's ports as tests, for your own implementations.

Subclass a suite in a test module, with a name that starts with ``Test``, and override its fixture:

::

    class TestMyTransport(TransportConformance):
        @pytest.fixture
        def world(self):
            return MyWorld()

Each test covers one guarantee. flowactor's own transports and disks, real and simulated, run the
same suites. They need pytest and pytest-trio (``pip install 'flowactor[testing]'``).
"""

import pytest

pytest.register_assert_rewrite(
    "flowactor.testing.conformance.storage", "flowactor.testing.conformance.transport"
)

from flowactor.testing.conformance.storage import (  # noqa: E402  # rewritten as they are imported
    DiskConformance,
    LogStoreConformance,
    WorkerConformance,
    WorkerWorld,
)
from flowactor.testing.conformance.transport import (  # noqa: E402
    BackPressureConformance,
    GuardedTransportConformance,
    TransportConformance,
    TransportWorld,
)

__all__ = [
    "BackPressureConformance",
    "DiskConformance",
    "GuardedTransportConformance",
    "LogStoreConformance",
    "TransportConformance",
    "TransportWorld",
    "WorkerConformance",
    "WorkerWorld",
]
