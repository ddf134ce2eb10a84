"""flowactor's own simulations: workflows, scenario tests, random runs, regressions, mutants.

Each workload has a module that is named after the feature that it tests, such as ``signal_ids``.
The module declares small workflows. Its ``with_...`` or ``draw_...`` function adds their requests
to a scenario, and its ``check_...`` function verifies the results. ``swarm`` combines the workloads
at random.
"""
