"""Random generation of scenarios from a seed: clusters, client load and faults.

Adding or reordering random draws changes the scenarios of existing seeds.
"""
