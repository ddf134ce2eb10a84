"""An app that a worker of any release can serve."""

import flowactor as fa


@fa.step(on="gpu")
def render() -> None:
    pass


APP = fa.App([render])
