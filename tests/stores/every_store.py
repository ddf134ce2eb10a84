"""A fixture that runs a test with each kind of store."""

import time

import pytest

from flowactor.stores import MemoryStore, open_store


@pytest.fixture(params=["memory", "directory", pytest.param("s3", marks=pytest.mark.long)])
def store(request, tmp_path):
    if request.param == "memory":
        return MemoryStore(time.time_ns)
    if request.param == "directory":
        return open_store(tmp_path / "not" / "yet")
    return open_store(f"s3://{request.getfixturevalue('s3').new_bucket()}/some/prefix")
