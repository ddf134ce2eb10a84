"""Steps that keep nothing, but leave cyclic garbage behind. Each returns the process's size."""

import time
from pathlib import Path
from xml.dom import minidom

import flowactor as fa

DOCUMENT = "<rows>" + "<row id='1'>text</row>" * 8000 + "</rows>"


def litter(kind: str) -> int:
    if kind == "objects":
        minidom.parseString(DOCUMENT)
    else:  # too few objects to start a collection
        cycle = [b"x" * 50_000 for _ in range(200)]
        cycle.append(cycle)
        time.sleep(0.05)
    return int(Path("/proc/self/statm").read_text().split()[1]) // 256


app = fa.App([fa.step(name="node")(litter), fa.step(name="worker", on="heavy")(litter)])
