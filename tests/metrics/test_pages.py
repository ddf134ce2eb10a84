"""Dashboards and alerts name what nodes have."""

import json
import re
from pathlib import Path

import pytest
import yaml

from flowactor.metrics.catalog import CATALOG
from flowactor.observability import events

DOCS = Path(__file__).parents[2] / "docs"
NAME = re.compile(r"\b(?:flowactor|process)_[a-z_]+\b")
SUFFIXES = ("_bucket", "_sum", "_count")
EVENTS = {event.__name__ for event in events.ObservedEvent.__args__}


def panels():
    return json.loads((DOCS / "deploy/grafana.json").read_text())["panels"]


def queries_of_panels():
    return [target["expr"] for panel in panels() for target in panel.get("targets", ())]


def queries_of_alerts():
    [group] = yaml.safe_load((DOCS / "deploy/alerts.yml").read_text())["groups"]
    return [rule["expr"] for rule in group["rules"]]


def metric_of(name):
    """The metric of a series, or None. Those of a histogram have a suffix."""
    for suffix in SUFFIXES:
        base = name.removesuffix(suffix)
        if base != name and base in CATALOG:
            return CATALOG[base] if CATALOG[base].kind == "histogram" else None
    metric = CATALOG.get(name)
    return None if metric is None or metric.kind == "histogram" else metric


def wrong(query):
    """What a query names that no node has."""
    if query.startswith("up{"):
        return []  # Prometheus' own
    names = NAME.findall(query)
    metrics = [metric_of(name) for name in names]
    if not names or None in metrics:
        return names or [query]
    known = {"job", "instance", "le"}.union(*(metric.labels for metric in metrics))
    grouped = re.findall(r"\bby \(([^)]*)\)", query)
    used = {label.strip() for labels in grouped for label in labels.split(",")}
    used |= set(re.findall(r"(\w+)=~?\"", query))
    rates = re.findall(r"(?:rate|increase)\(([a-z_]+)", query)
    gauges = [name for name in rates if metric_of(name).kind == "gauge"]
    return sorted(used - known) + gauges


@pytest.mark.parametrize("queries", [queries_of_panels, queries_of_alerts])
def test_queries_name_metrics_and_labels_that_exist(queries):
    """No panel and no rule stays empty because of a wrong name."""
    assert len(queries()) > 10
    assert {query: wrong(query) for query in queries() if wrong(query)} == {}


def test_wrong_queries_are_found():
    """The comparison notices names, labels and functions that do not fit."""
    assert wrong("flowactor_runs_opened") == ["flowactor_runs_opened"]
    assert wrong("sum by (workflow) (flowactor_runs_open)") == ["workflow"]
    assert wrong('flowactor_runs_open{kind="Order"}') == ["kind"]
    assert wrong("rate(flowactor_runs_open[1m])") == ["flowactor_runs_open"]
    assert wrong("flowactor_step_duration_seconds") == ["flowactor_step_duration_seconds"]


def test_all_metrics_are_on_the_dashboard():
    """All but the time of the start, which other pages show."""
    shown = {metric_of(name) for query in queries_of_panels() for name in NAME.findall(query)}
    missing = CATALOG.keys() - {metric.name for metric in shown if metric}
    variables = (DOCS / "deploy/grafana.json").read_text()
    assert {name for name in missing if name not in variables} <= {
        "process_start_time_seconds",
        "flowactor_runs_owned",
        "flowactor_log_written_bytes_total",
        "flowactor_snapshots_sent_bytes_total",
    }


def test_panels_do_not_overlap():
    """Each panel has its own place on the grid of 24 columns."""
    taken = {}
    for panel in panels():
        place = panel["gridPos"]
        assert place["x"] + place["w"] <= 24
        for x in range(place["x"], place["x"] + place["w"]):
            for y in range(place["y"], place["y"] + place["h"]):
                assert taken.setdefault((x, y), panel["id"]) == panel["id"], panel["title"]


def test_events_in_alerts_exist():
    """An alert about an event names one that nodes have."""
    named = re.findall(r'event=~"([\w|]+)"', " ".join(queries_of_alerts()))
    assert set(named[0].split("|")) <= EVENTS
