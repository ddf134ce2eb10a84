"""Deterministic simulation of a flowactor cluster.

Runs the production code of a whole cluster, and its users' workflows, on simulated clocks, networks
and disks, with injected faults. One seed reproduces a simulation exactly.

Needs neither pytest nor Hypothesis; ``flowactor.testing`` holds what depends on them.
"""

from flowactor._support.lazy_names import import_everything

import_everything()  # an import in the middle of a simulation would count as file access
