"""Workflows with many steps or children, and a saga."""

from contextlib import suppress

from pydantic import BaseModel

import flowactor as fa


class Photo(BaseModel):
    number: int
    title: str = "Teapot, seen from above"


class UnreadablePhoto(fa.NonRetryableError):
    pass


@fa.step
async def shrink(photo: Photo) -> Photo:
    if photo.number % 700 == 107:
        raise UnreadablePhoto(f"photo {photo.number} is not a JPEG file")
    return photo


@fa.workflow
async def shrink_one(photo: Photo) -> Photo:
    return await shrink(photo)


@fa.workflow
class Album:
    """Shrinks photos in steps or in children. Each signal adds a round, or ends the run."""

    def __init__(self) -> None:
        self.rounds: list[int] = []

    async def run(self, cover: Photo, in_children: bool = False) -> Photo:
        async def one(photo: Photo) -> None:
            with suppress(UnreadablePhoto, fa.WorkflowFailed):
                await (fa.execute_child(shrink_one, photo) if in_children else shrink(photo))

        await fa.variable("cover", cover)
        done = 0
        while True:
            await fa.wait_condition(lambda: self.rounds)
            if not (count := self.rounds.pop(0)):
                return cover
            if count < 0:
                await fa.continue_as_new(self.run, cover)
            async with fa.open_nursery() as nursery:
                for number in range(done, done + count):
                    nursery.start_soon(one, Photo(number=number))
            done += count

    @fa.signal
    def add(self, count: int) -> None:
        self.rounds.append(count)


@fa.step
async def upload(photo: Photo) -> str:
    return "x" * 1_500_000 if photo.number < 0 else "stored"


@fa.step
async def remove_upload(photo: Photo) -> None:
    fa.logger.info("removing photo %d", photo.number)


@fa.workflow
async def publish_photo(photo: Photo, times: int = 1) -> None:
    async with fa.saga() as saga:
        for _ in range(times):
            await saga.step(upload, photo, undo=remove_upload)
        await shrink(photo)


@fa.step(retry=fa.RetryPolicy(initial_interval=3600))
async def call_printer(number: int) -> None:
    fa.logger.info("calling printer %d", number)
    raise ConnectionError("the printer is offline")


@fa.workflow
async def print_photos(count: int) -> None:
    await fa.gather(fa.sleep(3 * 86_400), *(call_printer(number) for number in range(count)))


@fa.workflow
async def collect_likes(count: int) -> None:
    async def like() -> None:
        await fa.promise(bool)

    await fa.gather(fa.sleep(3600), *(like() for _ in range(count)))


graph = fa.Graph("Thumbnails", Photo)
_photo = graph.input
for _ in range(5):
    _photo = graph.step(shrink, _photo)
Thumbnails = graph.returns(_photo)

app = fa.App([Album, shrink_one, publish_photo, print_photos, collect_likes, Thumbnails])
