"""Options that make a job a stream: its inputs become due one after the other.

They are part of the job's specification, and the same on all hosts.
"""

from __future__ import annotations

import msgspec

from wc.jobs.manifests.schedule import Schedule

#: At the in-flight limit, an input that is due waits, is dropped, or waits while more workers are
#: started.
POLICIES = ("block", "shed", "scale")


class Stream(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A stream's options.

    ``policy``: one of POLICIES. ``most_inputs``, ``most_bytes``: in-flight limits, for all origins
    together. ``window``: length in seconds of each window, whose most frequent words are kept; 0:
    no windows. ``watch``: a folder whose new files are the inputs, instead of a schedule.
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
