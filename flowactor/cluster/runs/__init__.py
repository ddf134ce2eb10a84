"""Executes the runs of one group on this node: their actors, the leases of their owners, and the
delivery of their messages. The actors of cluster variables are here too.

"Actor" alone means a ``RunActor``, which drives one run on this node. It *follows* the run by
keeping an interpreter up to date with the log, on the owner or on a standby.
"""
