"""Clusters in virtual time."""

from tests.features.messages.conftest import _fresh_world, nodes, tmp_path

__all__ = ["_fresh_world", "nodes", "tmp_path"]
