"""Real steps: the user's own step bodies run against test systems, outside the simulation.

- ``outside``: the setup function, the lifespan and all bodies of one simulation.
- ``bodies``: one body, which takes turns with the simulation.
- ``loops``: the real event loops.
- ``crash_points``: what test code calls inside a body.
- ``run``: a scenario with real steps, compared with the same scenario without faults.
- ``states``: the comparison.
"""
