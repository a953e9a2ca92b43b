"""scripts/record_dashboard: press the dashboard's buttons in a browser, and save an animation."""

from __future__ import annotations

import io
import sys
import time
from pathlib import Path

from PIL import Image
from selenium import webdriver
from selenium.webdriver.common.by import By

from faultline.cluster.dispatch.temporary_cluster import temporary_cluster
from faultline_common.reporting.exit_codes import handle_interruptions
from tests.support.browser import dashboard, resize, start_browser
from tests.support.netns import CHECKOUT, TestCluster, poll

ANIMATION = CHECKOUT / "docs/images/dashboard.gif"
MAX_BYTES = 2_000_000
#: Each command, how many seconds to keep recording after it, and what the page must then say.
STEPS = (
    ("start-job", 5, "hold the same"),
    ("slow-worker", 5, "limited to 50%"),
    ("partition", 9, "because it cannot reach"),
    ("heal", 3, "The network is connected"),
    ("read-repair", 3, "read repair copied"),
)
#: The page changes once a second. These are the milliseconds for which each of its states is shown,
#: and for which the last state of each step is shown.
FRAME_MS, PAUSE_MS = 300, 2500


def record(browser: webdriver.Chrome, folder: Path | None) -> list[tuple[Image.Image, int]]:
    """Run the steps, and return the frames with their durations."""
    frames = []

    def text() -> str:
        return browser.find_element(By.TAG_NAME, "main").text

    def add_frame(milliseconds: int) -> None:
        time.sleep(1 - (time.time() - 0.3) % 1)  # just after the page has been redrawn
        workers = browser.find_element(By.ID, "working").rect
        screen = Image.open(io.BytesIO(browser.get_screenshot_as_png())).convert("RGB")
        height = round(workers["y"] + workers["height"] + 7)
        frames.append((screen.crop((0, 0, screen.width, height)), milliseconds))

    poll(lambda: "Start a job" in text() and "h3 worker-1" in text())
    for command, seconds, expected in STEPS:
        print(f"recording fab {command}", flush=True)
        button = browser.find_element(By.CSS_SELECTOR, f'#six [data-run^="{command}"]')
        button.click()
        while not button.is_enabled():
            add_frame(FRAME_MS)
        for _ in range(seconds):
            add_frame(FRAME_MS)
        poll(lambda: expected in text())  # noqa: B023 - called before the next step
        add_frame(PAUSE_MS)
        if command == "start-job":
            del frames[:-2]  # begin with a job that is already running
        if folder:
            folder.mkdir(parents=True, exist_ok=True)
            frames[-1][0].save(folder / f"{command}.png")
    return frames


def as_gif(frames: list[tuple[Image.Image, int]]) -> bytes:
    """Encode the frames with one palette, so that each frame only stores what has changed."""
    pauses = [image for image, milliseconds in frames if milliseconds == PAUSE_MS]
    width, height = pauses[0].size
    sample = Image.new("RGB", (width, height * len(pauses)))
    for number, image in enumerate(pauses):
        sample.paste(image, (0, number * height))
    palette = sample.quantize(96, Image.Quantize.MAXCOVERAGE, kmeans=2)
    first, *rest = (
        image.crop((0, 0, width, height)).quantize(palette=palette, dither=Image.Dither.NONE)
        for image, _ in frames
    )
    durations, gif = [milliseconds for _, milliseconds in frames], io.BytesIO()
    first.save(gif, "GIF", save_all=True, append_images=rest, duration=durations, loop=0)
    return gif.getvalue()


def main(folder: Path | None) -> None:
    handle_interruptions()
    print("provisioning a temporary cluster", flush=True)
    with temporary_cluster("demo") as own, start_browser() as browser:
        resize(browser, 1366, 768)
        with dashboard(TestCluster(own.inventory), own.inventory.parent) as page:
            browser.get(page)
            poll(lambda: browser.find_elements(By.ID, "working"))
            gif = as_gif(record(browser, folder))
    if len(gif) > MAX_BYTES:
        sys.exit(f"The animation has {len(gif):,} bytes, over {MAX_BYTES:,}. Shorten the steps.")
    ANIMATION.write_bytes(gif)
    print(f"wrote {ANIMATION} ({len(gif):,} bytes)")


if __name__ == "__main__":
    main(Path(sys.argv[1]) if sys.argv[1:] else None)
