"""Executes the runs of one group on this node: their actors, the leases of their owners, and the
delivery of their messages. The actors of cluster variables are here too.
"""
