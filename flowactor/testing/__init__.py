"""Tools for testing workflows, and for testing your own implementations of flowactor's ports.

Names are imported at their first use, so that pytest and Hypothesis are needed only by what builds
on them. ``pip install 'flowactor[testing]'`` installs both.
"""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import Extra, import_on_first_use

if TYPE_CHECKING:
    from flowactor.simulation.failure import CheckFailed
    from flowactor.simulation.real_steps.crash_points import async_crash_point, crash_point
    from flowactor.simulation.scenario import Depth, Scenario
    from flowactor.simulation.world import Ledger, World, current_world
    from flowactor.testing.crashes.effects import Effect, Store
    from flowactor.testing.crashes.patching import observe
    from flowactor.testing.deployment import DeploymentReport, check_deployment
    from flowactor.testing.recorded_tasks import record_tasks
    from flowactor.testing.replay import assert_replays, replay_histories
    from flowactor.testing.scenario_check import ScenarioFailed, check, check_every_crash
    from flowactor.testing.simulated_cluster import SimulatedCluster
    from flowactor.testing.simulated_test import simulate_test
    from flowactor.testing.skipping_clock import SkippingClock, skipping_time
    from flowactor.testing.stateful import SimulatedMachine
    from flowactor.testing.step_attempts import StepAttempt, step_attempt
    from flowactor.testing.strategies import (
        ClusterShape,
        clusters,
        deviations,
        fault_schedules,
        scenarios,
    )
    from flowactor.testing.tasks_at_once import run_tasks_at_once
else:
    import_on_first_use(public=True, extra=Extra("testing", frozenset({"hypothesis", "pytest"})))

__all__ = [
    "CheckFailed",
    "ClusterShape",
    "DeploymentReport",
    "Depth",
    "Effect",
    "Ledger",
    "Scenario",
    "ScenarioFailed",
    "SimulatedCluster",
    "SimulatedMachine",
    "SkippingClock",
    "StepAttempt",
    "Store",
    "World",
    "assert_replays",
    "async_crash_point",
    "check",
    "check_deployment",
    "check_every_crash",
    "clusters",
    "crash_point",
    "current_world",
    "deviations",
    "fault_schedules",
    "observe",
    "record_tasks",
    "replay_histories",
    "run_tasks_at_once",
    "scenarios",
    "simulate_test",
    "skipping_time",
    "step_attempt",
]
