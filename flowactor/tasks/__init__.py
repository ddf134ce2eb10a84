"""Background tasks. Each task is one run with one step, whichever framework has declared it.

``app`` and ``task`` are the public interface. ``workflow`` and ``attempts`` have the rules that all
tasks share, and find a task's code through a ``sources.TaskSource``. There is one source for the
tasks of ``@app.task`` (``registry``), and one for Django's (``flowactor.ext.django.jobs``).
"""
