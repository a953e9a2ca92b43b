"""Create a conda environment with py-rattler, on a machine that has no conda.

    python3 rattler_create.py PREFIX SPEC...

conda_forge.sh runs this script with the system's Python, which may be as old as 3.8.
"""

from __future__ import annotations

import asyncio
import os
import sys

from rattler import Gateway, VirtualPackage, install, solve  # type: ignore[import-not-found]


async def create(prefix: str, specs: list[str]) -> None:
    cache = os.environ["RATTLER_CACHE_DIR"]
    gateway = Gateway(cache_dir=cache)
    this_machine = VirtualPackage.detect()  # such as its version of glibc
    records = await solve(["conda-forge"], specs, gateway, virtual_packages=this_machine)
    await install(records, prefix, cache_dir=cache, show_progress=False)


if __name__ == "__main__":
    try:
        asyncio.run(create(sys.argv[1], sys.argv[2:]))
    except Exception as error:  # rattler's exceptions have no common base class
        sys.exit(f"{type(error).__name__}: {error}")
