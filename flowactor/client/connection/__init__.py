"""Sends a client's requests to the cluster.

``request_sender`` adds deadlines and retries, and ``session`` numbers changes so that a retry is
safe. Below them is a ``channel``: either the node itself in its own process, or ``remote`` over the
network. ``connect`` assembles these parts.
"""
