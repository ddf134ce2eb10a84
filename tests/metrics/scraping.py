"""Reads the metrics of a node the way Prometheus does."""

from prometheus_client.parser import text_string_to_metric_families

import flowactor as fa
from flowactor.metrics.catalog import CATALOG


class Scrape:
    """The metrics of a node, read back with Prometheus' own parser."""

    def __init__(self, text: str) -> None:
        self.families = {family.name: family for family in text_string_to_metric_families(text)}
        self.samples = {
            (sample.name, tuple(sorted(sample.labels.items()))): sample.value
            for family in self.families.values()
            for sample in family.samples
        }

    def __call__(self, name: str, /, **labels: str) -> float:
        return self.samples.get((name, tuple(sorted(labels.items()))), 0)


async def scrape(node: fa.Node) -> Scrape:
    return Scrape(node.metrics.text(await node.metrics.read()))


OPTIONAL_LABELS = {("flowactor_steps_waiting", "label")}
"""Only programs that use a later feature get series with these labels."""


def labels_of(metric):
    return [label for label in CATALOG[metric].labels if (metric, label) not in OPTIONAL_LABELS]
