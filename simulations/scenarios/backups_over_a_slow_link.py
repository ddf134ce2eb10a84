"""Backups are made while two groups exchange messages, and then all disks are lost.

One group lives on node 1 and the other on node 2. The link from node 3 to node 2 is slow, so a
backup through node 3 reaches node 2 late, while messages from node 1 arrive there at once. Later
some slots move and node 2 crashes.

Protects: a backup is one instant of all groups, and its restored cluster handles each message once.
"""

from flowactor.simulation.changes import Join
from flowactor.simulation.faults import Crash, Disaster, SlowLink
from flowactor.simulation.orders import Found, Shift, Tune
from flowactor.simulation.scenario import Scenario
from simulations.restores import APP, BEGIN, TALKERS
from simulations.scenario_test import ScenarioTest

STORY = ScenarioTest(
    scenario=Scenario(
        app=APP,
        nodes=1,
        acts=TALKERS,
        changes=(
            Tune((("automatic", 0), ("balanced", 0)), 0.1),
            Join(2, 1.0),
            Join(3, 1.2),
            Found((2,), 1.5),
            Shift(1, 1.7),
            *(Shift(turn % 2, 4.5 + turn / 10, every=16, first=turn) for turn in range(6)),
        ),
        faults=(
            Disaster(BEGIN, through=(3,)),
            SlowLink(3, 2, 0.4, BEGIN),
            Disaster(4.5, pause=0.05, through=(1, 2)),
            Crash(2, 5.2, 5.4),
        ),
        seconds=5.5,
        sockets=False,
    ),
    coverage=("backup made under faults", "backup restored"),
)
