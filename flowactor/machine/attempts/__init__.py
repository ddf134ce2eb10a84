"""The life of one attempt of a step, wherever its body runs.

::

    WAITING ----------> MAY_HAVE_BEGUN ----------> ENDED, with a result or a Reason
       |                                             ^
       +---------------- NOT_BEGUN ------------------+

``reasons`` has these phases and the reasons. ``decision`` has the one function that says what a
reason means for a step: whether the attempt counts towards ``maximum_attempts``, and whether
another one follows. The code that runs bodies only reports reasons (``steps.attempts``).

Whoever cannot see a body must assume that it may have begun. That is harmless for a *repeatable*
step, which simply runs again. Any other step leaves ``WAITING`` only by a record in the log
(``cluster.attempts.start_records``), so that every later owner knows its phase.
"""
