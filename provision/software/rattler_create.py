"""Create a conda environment with py-rattler, on a machine that has no conda.

    python3 rattler_create.py PREFIX SPEC...

conda_forge.sh runs this script with the system's Python, which may be as old as 3.8.
"""

from __future__ import annotations

import asyncio
import os
import sys


async def create(prefix: str, specs: list[str]) -> None:
    # This is not a dependency of faultline. conda_forge.sh installs it temporarily.
    import rattler  # type: ignore[import-not-found]  # noqa: PLC0415

    cache = os.environ["RATTLER_CACHE_DIR"]
    gateway = rattler.Gateway(cache_dir=cache)
    this_machine = rattler.VirtualPackage.detect()  # such as its version of glibc
    records = await rattler.solve(["conda-forge"], specs, gateway, virtual_packages=this_machine)
    await rattler.install(records, prefix, cache_dir=cache, show_progress=False)


if __name__ == "__main__":
    try:
        asyncio.run(create(sys.argv[1], sys.argv[2:]))
    except Exception as error:  # rattler's exceptions have no common base class
        sys.exit(f"{type(error).__name__}: {error}")
