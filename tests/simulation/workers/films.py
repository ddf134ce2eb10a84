"""Apps whose steps need workers, in a module that the command line and scripts can import."""

import flowactor as fa
from flowactor.testing import World, current_world

QUICKLY = fa.RetryPolicy(initial_interval=0.1)


@fa.step(on="gpu", retry=QUICKLY)
async def render(scene: str) -> str:
    raise NotImplementedError


@fa.workflow
async def film(scene: str) -> str:
    return await render(scene)


app = fa.App([film])


@fa.step(on="gpu", name="render")
async def real_render(scene: str) -> str:
    """Has its effect first, and then takes long enough for a fault to strike."""
    await current_world().ledger("renders").record(scene)
    await current_world().ledger("uploads").record(scene, seconds=4)
    return scene.upper()


gpu = fa.App([real_render])


def rendered_once(world: World) -> None:
    """Holds only if no worker is lost."""
    world.ledger("renders").check_each_step_once()
