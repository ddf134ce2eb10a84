"""Keyed actors on complete nodes."""

from tests.cluster.conftest import _fresh_world

__all__ = ["_fresh_world"]
