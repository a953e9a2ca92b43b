"""Options for streams, which are jobs whose inputs arrive over time.

They are part of the job specification and are the same on all hosts.
"""

from __future__ import annotations

import msgspec

from wc.jobs.manifests.schedule import Schedule

#: What to do with new input at the in-flight limit: wait, drop it, or wait and add workers.
POLICIES = ("block", "shed", "scale")


class Stream(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A stream's options.

    - ``policy``: one of POLICIES.
    - ``most_inputs``, ``most_bytes``: the in-flight limits across all origins.
    - ``window``: the window length in seconds for tracking top words, or 0 to disable windows.
    - ``watch``: a directory to watch for new files, instead of sending files on a schedule.
    """

    schedule: Schedule
    policy: str = POLICIES[0]
    most_inputs: int = 2000
    most_bytes: int = 64 << 20
    window: float = 0.0
    watch: str = ""

    def __post_init__(self) -> None:
        if self.policy not in POLICIES:
            raise ValueError(f"--policy must be one of {', '.join(POLICIES)}, got {self.policy!r}.")
