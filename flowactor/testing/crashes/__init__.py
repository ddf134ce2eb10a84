"""``pytest --crash-test`` repeats a test with a crash after each effect of each step.

``observers`` report the effects of an attempt to ``effects``. A ``trial`` is one execution of the
test, in which one attempt may die. ``verdicts`` compares the trials, and ``plugin`` runs them.
"""
