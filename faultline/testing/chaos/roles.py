"""The roles by which a step can name its target, since any host may win an election.

{leader}       the host that most recently became the leader
{new_leader}   the same, but the step waits for an election since the previous step
{follower1}    the follower that has gone the longest without leading, then {follower2}, etc.
"""

import re
from collections.abc import Sequence
from dataclasses import replace

from faultline.testing.chaos.aftermath import program_hosts
from faultline.testing.chaos.scenario import Step
from provision.inventory.schema import Inventory

LEADER = "{leader}"
NEW_LEADER = "{new_leader}"
ROLE = re.compile(r"\{(leader|new_leader|follower\d+)\}")


def candidates(inventory: Inventory) -> Sequence[str]:
    """Return the hosts that have roles: those of the program that runs on the most hosts."""
    widest = max((program.hosts for program in inventory.programs), key=len)
    if len(widest) > 1:
        return widest
    return program_hosts(inventory)  # a primary and its standby may be two programs


def roles(hosts: Sequence[str]) -> dict[str, str]:
    """Map each role to its host, given the leader and then the followers."""
    leader, *followers = hosts
    numbered = {f"{{follower{number}}}": host for number, host in enumerate(followers, 1)}
    return {LEADER: leader, **numbered}


def resolved(step: Step, hosts: Sequence[str]) -> Step:
    """Replace the roles in a step with host names, given the leader and then the followers."""
    names = roles(hosts) | {NEW_LEADER: hosts[0]}
    return replace(step, run=ROLE.sub(lambda role: names.get(role[0], role[0]), step.run))
