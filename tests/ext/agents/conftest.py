"""No test may reach a real model, or check for updates."""

import os
from pathlib import Path

import pytest
from pydantic_ai import models

os.environ["FASTMCP_CHECK_FOR_UPDATES"] = "off"
models.ALLOW_MODEL_REQUESTS = False


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    """Leave the library's conformance suite to AnyIO. pytest-trio claims every async test."""
    for item in items:
        if item.path.parent == Path(__file__).parent:
            item.own_markers[:] = [mark for mark in item.own_markers if mark.name != "trio"]


@pytest.fixture
def _short_waits(monkeypatch):
    """Let a provider ask for a wait of a millisecond."""
    monkeypatch.setattr("flowactor.ext.pydantic_ai.errors._RETRY_AFTER_SECONDS_MIN", 0)
