"""`fab status`: arguments as typed in, an exit code out. 1: a host or replica does not answer, or a
program of the user's own is not ready."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from faultline.control import options
from faultline.control.cluster import Cluster
from faultline.control.jobs import job_start
from faultline.control.status.gathering import gather
from provision.exit_codes import DONE, FAILED
from provision.inventory.units import Typed
from provision.named_inventory import open_inventory
from provision.output import print_json

#: The default of `--every`, as typed.
WATCH_SECONDS = "2"


def status(
    inventory_path: Typed,
    *,
    job: Typed,
    watch: bool,
    every: Typed,
    as_json: bool,
    everything: bool = False,
) -> int:
    inventory = open_inventory(inventory_path)
    pause = options.EVERY.option("--every", every or WATCH_SECONDS)
    with Cluster(inventory, may_only_run=not job) as cluster:
        if job:
            job = str(job_start.require(cluster, job)["name"])
        if watch:
            # Ctrl-C ends the display.
            with suppress(KeyboardInterrupt), _screen(as_json, everything) as show:
                while True:
                    show(gather(cluster, job or ""))
                    time.sleep(pause)
            return DONE
        current = gather(cluster, job or "")
    if as_json:
        print_json(current)
    else:
        # Programs need no tables, and rich takes long to import.
        from rich.console import Console  # noqa: PLC0415

        from faultline.control.status import screen, tables  # noqa: PLC0415

        console = Console()
        is_short = sys.stdout.isatty() and not everything
        console.print(
            screen.render(current, console.height) if is_short else tables.render(current)
        )
    healthy = all(
        (host["processes"] or host["idle"]) and not (host["not_ready"] or host["error"])
        for host in current["hosts"].values()
    ) and all(replica["reachable"] for replica in current["replicas"].values())
    return DONE if healthy else FAILED


@contextmanager
def _screen(as_json: bool, everything: bool) -> Iterator[Callable[[dict[str, Any]], None]]:
    """Yield a function that shows a status: as an object, or on screen in place of the last one."""
    if as_json:
        yield print_json
        return
    from rich.live import Live  # noqa: PLC0415 - as above

    from faultline.control.status import screen, tables  # noqa: PLC0415

    with Live(auto_refresh=False) as live:
        yield lambda current: live.update(
            tables.render(current) if everything else screen.render(current, live.console.height),
            refresh=True,
        )
