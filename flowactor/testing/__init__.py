"""Tools for testing workflows, and for testing your own implementations of flowactor's ports.

Names are imported at their first use, so that pytest and Hypothesis are needed only by what builds
on them. ``pip install flowactor[testing]`` installs both.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from flowactor.simulation.failure import CheckFailed
    from flowactor.simulation.scenario import Depth, Scenario
    from flowactor.simulation.world import Ledger, World, current_world
    from flowactor.testing.deployment import DeploymentReport, check_deployment
    from flowactor.testing.replay import assert_replays, replay_histories
    from flowactor.testing.scenario_check import ScenarioFailed, check
    from flowactor.testing.simulated_cluster import SimulatedCluster
    from flowactor.testing.simulated_test import simulate_test
    from flowactor.testing.stateful import SimulatedMachine
    from flowactor.testing.step_attempts import StepAttempt, step_attempt
    from flowactor.testing.strategies import (
        ClusterShape,
        clusters,
        deviations,
        fault_schedules,
        scenarios,
    )

__all__ = [
    "CheckFailed",
    "ClusterShape",
    "DeploymentReport",
    "Depth",
    "Ledger",
    "Scenario",
    "ScenarioFailed",
    "SimulatedCluster",
    "SimulatedMachine",
    "StepAttempt",
    "World",
    "assert_replays",
    "check",
    "check_deployment",
    "clusters",
    "current_world",
    "deviations",
    "fault_schedules",
    "replay_histories",
    "scenarios",
    "simulate_test",
    "step_attempt",
]

_HOMES: Final = {
    "flowactor.simulation.failure": ("CheckFailed",),
    "flowactor.simulation.scenario": ("Depth", "Scenario"),
    "flowactor.simulation.world": ("Ledger", "World", "current_world"),
    "flowactor.testing.scenario_check": ("ScenarioFailed", "check"),
    "flowactor.testing.deployment": ("DeploymentReport", "check_deployment"),
    "flowactor.testing.replay": ("assert_replays", "replay_histories"),
    "flowactor.testing.simulated_cluster": ("SimulatedCluster",),
    "flowactor.testing.simulated_test": ("simulate_test",),
    "flowactor.testing.stateful": ("SimulatedMachine",),
    "flowactor.testing.step_attempts": ("StepAttempt", "step_attempt"),
    "flowactor.testing.strategies": (
        "ClusterShape",
        "clusters",
        "deviations",
        "fault_schedules",
        "scenarios",
    ),
}
"""Maps modules to their names that are public here."""
_EXTRA: Final = frozenset({"hypothesis", "pytest"})
"""Packages that ``flowactor[testing]`` installs."""


def __getattr__(name: str) -> Any:
    for module, names in _HOMES.items():
        if name in names:
            try:
                return getattr(import_module(module), name)
            except ModuleNotFoundError as error:
                if error.name not in _EXTRA:
                    raise
                raise ModuleNotFoundError(
                    f"{name} needs {error.name}: pip install 'flowactor[testing]'", name=error.name
                ) from error
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
