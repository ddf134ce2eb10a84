"""Searches that released versions did not have find the runs that those versions stored."""

import pytest

import flowactor as fa
from tests.released import workflows_v4, workflows_v5
from tests.released.opening import opened, unpack


@pytest.mark.long
@pytest.mark.parametrize(("level", "app"), [(4, workflows_v4.APP), (5, workflows_v5.APP)], ids="45")
async def test_old_runs_are_found_by_the_new_criteria(level, app, tmp_path, autojump_clock):
    """The indexes are built from the stored rows when the data directory is opened."""
    async with opened(unpack(f"{level}/one.tar.xz", tmp_path), app) as c:
        checked = set()
        for view in [view async for view in c.client.select()]:
            run, searches = await c.client.get_handle(view.workflow_id, view.run_id).describe(), {}
            if run.family.parent:
                searches["parent"] = run.family.parent
            if isinstance(tenant := run.attributes.get("tenant"), str):
                searches["attributes"] = {"tenant": fa.Range(ge=tenant, le=tenant)}
            for name, value in searches.items():
                assert run.run_id in [
                    each.run_id async for each in c.client.select(**{name: value})
                ]
            checked.update(searches)
        assert "attributes" in checked
        assert "parent" in checked or level == 5
