"""Start programs anew on this host, as root.

    python -m faults.host.restart FOLDER NAME... [--empty]

With --empty their logs are removed meanwhile, and their own folders, FOLDER/programs/NAME, are
emptied. Their owner does that: root follows no path there.
"""

from __future__ import annotations

import os
import subprocess
import sys
from glob import glob

from . import engine, halt, supervised


def main(data: str, *words: str) -> int:
    if any(one.fault == engine.POWER_CUT for one in engine.records_of(data).all()):
        raise OSError("it has no power: fab power-on")
    names = [word for word in words if word != "--empty"]
    for name in names:
        halt.begin(data, name)
    for name in names:  # without data, a node need not look for a successor
        halt.finish(data, name, 0 if "--empty" in words else halt.PATIENCE_SECONDS)
    for name in names if "--empty" in words else ():
        for log in glob(f"{data}/log/{name}.log*"):
            os.unlink(log)
        folder = f"{data}/programs/{name}"
        owner = os.stat(folder)
        is_ours = owner.st_uid == os.geteuid()  # a sole user may not change its groups
        subprocess.run(
            ["find", ".", "-mindepth", "1", "-delete"],
            cwd=folder,
            check=True,
            user=None if is_ours else owner.st_uid,
            group=None if is_ours else owner.st_gid,
            extra_groups=None if is_ours else [],
        )
    for name in names:
        supervised.call(data, "startProcess", name, False)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main(*sys.argv[1:]))
    except OSError as error:
        sys.exit(str(error))
