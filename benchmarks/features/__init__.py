"""The cases of ``bench_features.py``, and the node on which they run."""
