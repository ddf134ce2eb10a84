"""Workers in a simulation: the production code of ``Worker``, on machines of their own.

``labels`` finds the steps that need workers, and ``fleet`` runs the workers and applies their
faults. Both depths use the simulated network for the connections between workers and nodes.
"""
