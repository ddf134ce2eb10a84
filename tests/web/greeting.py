"""A minimal workflow for tests of the web server."""

import flowactor as fa


@fa.workflow(version=1)
class Greet:
    async def run(self, name: str) -> str:
        return f"hello {name}"
