"""Starts an app's failure handler when a run needs attention.

``handlers`` has the handler as an app declares it, and ``rules`` decides when it starts.
"""
