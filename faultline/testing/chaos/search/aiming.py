"""Draw the schedule of a seed of 0 or more, with every fault from the same mixture.

Tests rely on these seeds, so their schedules must not change. See swarm.py for negative seeds.

A schedule is a series of attacks with short pauses between them. Faults overlap only within an
attack, because a cluster that never has a majority holds no elections and reveals no bugs.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from random import Random

from faultline.cluster.faults.kind import ANY, HOST, LINKS, Kind
from faultline.testing.chaos import scenario
from faultline.testing.chaos.scenario import LINK_FAULTS, PARTITION, START_SECONDS, Scenario, Step
from faultline.testing.chaos.search.leaders import LEADER, NEW_LEADER, candidates, roles
from provision.inventory.schema import Inventory

#: How often the faults that can force an election are drawn. Every other fault has a weight of 1.
WEIGHTS = {"partition": 6, "kill": 3, "pause": 2, "stop": 1, "reset": 1, "power-cut": 2}
#: The probability that an attack is aimed at the leader.
AT_LEADER = 0.8
#: The probabilities that such an attack has another fault during the election, and one after it.
DURING_ELECTION = 0.25
AFTER_ELECTION = 0.4
#: The ranges for the length of an attack's first fault, of its further faults, and of the pause
#: that follows it. All are relative to the interval.
FIRST_LENGTH = (0.6, 1.4)
FURTHER_LENGTH = (0.1, 0.7)
PAUSE = (0.1, 0.3)
#: Matches a word of a command that could be a host's name.
_WORD = re.compile(r"(?<![\w.-])(?<!--process )[\w.-]+")


def kinds_of(inventory: Inventory) -> dict[str, Kind]:
    """Return the faults that can affect the user's programs, by their `faults` name."""
    kinds = {}
    for name, kinds_with_name in scenario.faults_of(inventory, LINK_FAULTS).items():
        for kind in kinds_with_name:
            if kind.program in (ANY, LINKS, HOST):
                kinds[name] = kind

    # Delay, loss and reset have their own names here, so "partition" only draws plain cuts.
    if "partition" in kinds:
        no_effect = [""]
        kinds["partition"] = replace(PARTITION, draw=partial(scenario.draw_links, no_effect))
    return kinds


def starting_before(end: float, steps: Sequence[Step]) -> list[Step]:
    """Return the steps that start before a time, in order."""
    return sorted((step for step in steps if step.at < end), key=lambda step: step.at)


@dataclass(frozen=True)
class Schedules:
    """Draws a schedule for each seed. If ``has_leader`` is set, steps name hosts by their roles.

    An attack starts with ``intensity`` faults, which last for ``interval`` seconds on average.
    """

    inventory: Inventory
    kinds: Sequence[Kind]
    seconds: float
    interval: float
    intensity: int
    has_leader: bool

    def draw(self, seed: int) -> Scenario:
        rng = Random(seed)  # noqa: S311 - must be reproducible
        steps: list[Step] = []
        at = min(START_SECONDS, self.seconds / 2)
        while at < self.seconds:
            attack = [step for _ in range(self.intensity) for step in self._attack(rng, at)]
            steps += starting_before(self.seconds, attack)
            at = max(step.until for step in attack) + rng.uniform(*PAUSE) * self.interval
        return Scenario.of(steps)

    def _attack(self, rng: Random, at: float) -> list[Step]:
        """Draw a fault. If it may depose the leader, add faults during and after the election."""
        kind = self._kind(rng)
        role = LEADER if rng.random() < AT_LEADER else None
        first_step = self._step(rng, kind, at, FIRST_LENGTH, role)
        hits_leader = LEADER in first_step.run
        can_force_election = kind.drawn_as in WEIGHTS
        if hits_leader and can_force_election:
            return [first_step, *self._election_faults(rng, at)]
        return [first_step]

    def _election_faults(self, rng: Random, at: float) -> list[Step]:
        """Draw up to two faults: one during the election that starts ``at``, and one after it."""
        steps = []
        if rng.random() < DURING_ELECTION:
            at += rng.uniform(*PAUSE) * self.interval
            steps.append(self._step(rng, self._kind(rng), at, FURTHER_LENGTH, role=None))
        if rng.random() < AFTER_ELECTION:  # this step waits until there is a new leader
            steps.append(self._step(rng, self._kind(rng), at, FURTHER_LENGTH, role=NEW_LEADER))
        return steps

    def _kind(self, rng: Random) -> Kind:
        return rng.choices(self.kinds, [WEIGHTS.get(kind.drawn_as, 1) for kind in self.kinds])[0]

    def _step(
        self, rng: Random, kind: Kind, at: float, length: tuple[float, float], role: str | None
    ) -> Step:
        """Draw a fault whose main target has the given role, or else is a follower."""
        run = scenario.draw_command(kind, rng, self.inventory)
        if kind.lasts or rng.random() < 0.5:  # otherwise, a killed program restarts at once
            run += f" --for {max(0.1, round(rng.uniform(*length) * self.interval, 1)):g}"
        return Step(round(at, 1), self._by_role(run, rng, role) if self.has_leader else run)

    def _by_role(self, run: str, rng: Random, role: str | None) -> str:
        """Return a command with roles in place of its hosts. The first host gets ``role``, if any.

        The command is unchanged if its program does not run on every host that can have a role.
        """
        hosts = candidates(self.inventory)
        for program in self.inventory.programs:
            is_target = f"--process {program.name} " in run
            runs_everywhere = set(program.hosts).issuperset(hosts)
            if is_target and not runs_everywhere:
                return run

        follower_roles = [name for name in roles(hosts) if name != LEADER]
        rng.shuffle(follower_roles)
        role_order = [role, *follower_roles] if role else [*follower_roles, LEADER]
        return _replace_hosts(run, hosts, role_order)


def _replace_hosts(command: str, hosts: Sequence[str], role_order: Sequence[str]) -> str:
    """Give the first host in a command the first role, the second host the second, and so on."""
    role_of_host: dict[str, str] = {}
    free_roles = list(role_order)
    for word in _WORD.findall(command):
        if word in hosts and word not in role_of_host:
            role_of_host[word] = free_roles.pop(0)

    return _WORD.sub(lambda match: role_of_host.get(match[0], match[0]), command)
