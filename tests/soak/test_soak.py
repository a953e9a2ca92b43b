"""What a soak takes for a finding."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.machine import needs_program, needs_root
from tests.netns import unique_name
from tests.soak.leftovers import leftovers


@needs_root
@needs_program("ip")
def test_what_is_left_behind_is_found(tmp_path: Path) -> None:
    # Given a file, and a process, that bear the cluster's name, and nothing else that does
    name = unique_name()
    assert leftovers(name) == []
    left = tmp_path / f"x-{name}.log"
    left.touch()
    sleeper = subprocess.Popen([sys.executable, "-c", "input()", name], stdin=subprocess.PIPE)
    try:
        found = leftovers(name)
    finally:
        sleeper.communicate(b"\n")
    # Expect both to be named
    assert found[0] == str(left)
    assert found[1].startswith(f"process {sleeper.pid}: ")
    assert len(found) == 2
