"""The apps, faults and checks of ``bench_soak.py`` and ``bench_deployment.py``."""
