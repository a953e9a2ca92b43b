"""What a fault can do to its target.

Each kind of fault declares its traits (faultline/cluster/faults/kind.py), and they are stored with
every record of the fault. Code that treats some faults differently asks about their traits rather
than their names, so it also works for new kinds and for the user's own faults.
"""

from enum import StrEnum


class Trait(StrEnum):
    """Something that a fault does. The values are stored, so they must never change."""

    #: Drops, resets or delays network traffic.
    CUTS_OFF = "cuts-off"
    #: Suspends a process, which still counts as running.
    FREEZES = "freezes"
    SLOWS = "slows"
    FILLS_DISK = "fills-disk"
    #: Makes every write to a host's disk wait.
    STALLS_DISK = "stalls-disk"
    #: Changes the contents of a program's data files.
    DAMAGES_DATA = "damages-data"
    #: Steps the wall clock that programs see.
    SKEWS_CLOCK = "skews-clock"
    #: Ends a process with SIGKILL.
    KILLS = "kills"
    #: Arms a process to kill itself later.
    CRASHES = "crashes"
    #: Makes a supervised program start again, without whatever it only had in memory.
    RESTARTS = "restarts"
    #: Keeps a supervised program stopped until the fault is healed.
    KEEPS_DOWN = "keeps-down"
    #: Keeps all of a host's programs stopped, and discards their unsynced writes.
    POWERS_OFF = "powers-off"
    DELETES_DATA = "deletes-data"
    #: Runs commands from the inventory, which may do anything.
    CUSTOM = "custom"
    #: May make its program exit, so an exit while it is active is not a finding.
    MAY_EXIT = "may-exit"
    #: May just be a step in a test, such as its setup, so the clients need not run after it.
    ROUTINE = "routine"
