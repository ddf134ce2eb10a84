"""Retry policies for the modules that released versions import too."""

import flowactor as fa

FAIL_ON_ERROR = getattr(fa, "FAIL_ON_ERROR", fa.RetryPolicy(maximum_attempts=1))
"""Up to 0.9.0, a limit of one attempt had this meaning."""
