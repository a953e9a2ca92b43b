"""Draw scenarios by swarm testing: each run has a few kinds of fault, a pace and its own targets.

Runs that draw from one mixture are all alike, and one kind of fault often repairs the damage that
another needs. See Groce et al., Swarm Testing, 2012. Consecutive seeds take turns among the plots,
so ten runs try them all, starting with those that find the most. `bench/bugs` measures the effect
of a change here.

A scenario is a series of attacks with short pauses between them. Faults overlap only within an
attack, because a cluster that never has a majority holds no elections and reveals no bugs.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import cycle
from random import Random
from typing import NamedTuple

from faultline.cluster.faults.fault_call import LONGEST_SECONDS
from faultline.cluster.faults.kind import ANY, HOST, LINKS, Kind
from faultline.cluster.faults.kinds.disk_faults import FILL_DISK
from faultline.cluster.faults.kinds.partition import PARTITION
from faultline.cluster.faults.kinds.pause import PAUSE
from faultline.cluster.faults.kinds.slow import SLOW
from faultline.testing.chaos.fault_choices import DELAY, LOSS
from faultline.testing.chaos.roles import NEW_LEADER, candidates, roles
from faultline.testing.chaos.scenario import (
    NONE,
    START_SECONDS,
    Scenario,
    Step,
    fault_names,
    random_seed_option,
)
from provision.agent.traits import Trait
from provision.host.layout import program_names
from provision.inventory.schema import Inventory

#: A seed's plot depends on its remainder when divided by this number.
PLOTS = 10
#: The remainders of the plots that mix the kinds of fault at random. They differ modulo 3.
MIXED_PLOTS = (3, 7, 8)
#: How long `fab chaos` runs its workload before the first fault, in seconds.
JOB_START_SECONDS = 4.0
#: The probability that a fault for which no plot has a place is added to an attack.
WITH_EXTRA_FAULT = 0.6
#: A condition is healed with the run. Its deadline allows this long for steps that have to wait.
SPARE_SECONDS = 100
#: How long a program stays down in a quick restart.
BLINK_SECONDS = 0.1
#: How many times longer than an average fault a long absence is.
LONG_ABSENCE = 3.2
#: The longest delay that a condition adds to a link, in milliseconds.
MAX_DELAY_MS = 1000


@dataclass(frozen=True)
class Swarm:
    """Draws a scenario for any integer seed, from the faults in ``kinds``.

    - ``seconds``: how long the attacks go on.
    - ``interval``: the average length of a fault, in seconds.
    - ``intensity``: how many faults an attack starts with.
    - ``has_clients``: True if the user's clients are the load, rather than a ``workload``.
    - ``has_leader``: True if steps should name hosts by their roles.
    - ``rest``: the shortest pause after an attack, to test availability.
    - ``hold``: if set, faults last at least this long, and leave a majority of the hosts alone.
    """

    inventory: Inventory
    kinds: Sequence[Kind]
    seconds: float
    interval: float
    intensity: int = 1
    workload: str = NONE
    has_clients: bool = False
    has_leader: bool = False
    rest: float = 0
    hold: float = 0

    def draw(self, seed: int, required: frozenset[str] = frozenset()) -> Scenario:
        """Return a seed's scenario, followed by any of the ``required`` faults that it lacks."""
        return _Run(self, seed).draw(required)

    @property
    def servers(self) -> Sequence[str]:
        """The hosts that the attacks are aimed at."""
        if self.has_clients:
            return candidates(self.inventory)
        return [host.name for host in self.inventory.hosts]


class _Plot(NamedTuple):
    """How a run draws each ``attack``, and the fault that lasts throughout, if any."""

    attack: Callable[[list[str]], list[Step]]
    condition: Kind | None = None


def sure_faults(steps: Sequence[Step]) -> frozenset[str]:
    """Return the names of the faults that steps inject even if no new leader is elected."""
    return fault_names(step for step in steps if NEW_LEADER not in step.run)


def _is_extra(kind: Kind) -> bool:
    """Return True if the plots have no place for a fault, so that it is added to their attacks."""
    return kind.is_custom or Trait.DAMAGES_DATA in kind.traits


def _restarts_among(kinds: Sequence[Kind]) -> list[Kind]:
    """Return the built-in faults after which a program starts again, with the harshest first."""

    def harshness(kind: Kind) -> tuple[bool, ...]:
        return tuple(
            trait in kind.traits for trait in (Trait.POWERS_OFF, Trait.KILLS, Trait.KEEPS_DOWN)
        )

    restarts = [kind for kind in kinds if Trait.RESTARTS in kind.traits and not _is_extra(kind)]
    return sorted(restarts, key=harshness, reverse=True)


def _cuts_off(kind: Kind) -> bool:
    """Return True if a fault keeps a program from its peers, but leaves its memory intact."""
    stops_traffic = Trait.CUTS_OFF in kind.traits and Trait.SLOWS not in kind.traits
    return stops_traffic or Trait.FREEZES in kind.traits or Trait.STALLS_DISK in kind.traits


def _cuts_among(kinds: Sequence[Kind]) -> list[Kind]:
    """Return the faults that cut a program off, with a partition first and a pause next."""
    cuts = filter(_cuts_off, kinds)
    return sorted(cuts, key=lambda kind: (kind is not PARTITION, Trait.FREEZES not in kind.traits))


class _Run:
    """The choices of one run."""

    def __init__(self, settings: Swarm, seed: int) -> None:
        self._settings = settings
        self._inventory = settings.inventory
        self._seed = seed
        self._rest = settings.rest
        self._hold = settings.hold
        self._kinds = list(settings.kinds)
        self._extra_kinds = [kind for kind in self._kinds if _is_extra(kind)]
        self._servers = settings.servers
        self._minority_size = max(1, (len(self._servers) - 1) // 2)
        # `Random` ignores the sign of an integer, but not of a string.
        self._rng = Random(str(seed))  # noqa: S311 - must be reproducible

        # These choices hold for the whole run.
        self._restart = self._favorite(_restarts_among(self._kinds))
        self._cut = self._favorite(_cuts_among(self._kinds))
        self._mixture = cycle(self._choose_mixture())
        self._targets = self._rng.sample(["one", "minority", "majority", "all", "leader"], 2)
        self._pace = settings.interval * self._rng.choice((0.7, 1, 1.4))

    def draw(self, required: frozenset[str]) -> Scenario:
        """Return the run's scenario: a series of attacks, and its plot's condition, if any."""
        plot = self._choose_plot()
        tests_availability = bool(self._rest or self._hold)
        conditions = []
        if plot.condition and not tests_availability:
            conditions = self._condition(plot.condition)

        steps = self._within_custom_limits(self._with_damage_on_one_host(self._attacks(plot)))
        seconds = self._settings.seconds
        if missing := required - sure_faults([*conditions, *steps]):
            steps = self._followed_by(steps, missing)
            seconds = max(seconds, round(steps[-1].until, 3))

        if self._settings.has_clients:  # they keep running until the last attack is over
            return Scenario.of(steps, conditions)
        return Scenario(self._settings.workload, seconds, (*conditions, *steps))

    def _followed_by(self, attacks: Sequence[Step], names: frozenset[str]) -> list[Step]:
        """Add the named faults after the attacks, one at a time so that they cannot race."""
        steps = list(attacks)
        for name in sorted(names):
            kind = next(kind for kind in self._kinds if kind.drawn_as == name)
            at = max(step.until for step in steps) + max(self._rest, self._length(0.2, 0.7))
            steps.append(self._step(round(at, 1), kind, self._hosts()[:1], self._length()))
        return self._with_damage_on_one_host(steps)

    def _attacks(self, plot: _Plot) -> list[Step]:
        """Return the steps of as many attacks as fit in the run, with a pause after each one."""
        end = self._settings.seconds
        steps: list[Step] = []
        # The user's clients are already running, but a job must start, and its replicas be read.
        head_start = START_SECONDS if self._settings.has_clients else JOB_START_SECONDS
        at = min(head_start, end / 2)
        while at < end:
            attack = self._attack(plot, at)
            is_first = not steps
            # The user's clients keep running until the last attack is over, so it is never cut.
            has_clients = self._settings.has_clients
            fits = all((step.until if has_clients else step.at) < end for step in attack)
            if not fits and not is_first:
                break  # a partial attack is only better than an empty run

            steps += [step for step in attack if has_clients or step.at < end]
            pause = max(self._rest, self._length(0.2, 0.7))
            at = max(step.until for step in attack) + pause
        return sorted(steps, key=lambda step: step.at)

    def _with_damage_on_one_host(self, steps: Sequence[Step]) -> list[Step]:
        """Move all the steps that damage a program's files to the same host.

        Healing does not undo the damage, and no system can survive if every copy is hit in turn. A
        step is left out if it would start during the previous one.
        """
        hosts = self._rng.sample(self._inventory.hosts, len(self._inventory.hosts))
        kept = []
        busy_until = -math.inf
        for step in steps:
            if Trait.DAMAGES_DATA not in step.traits:
                kept.append(step)
            elif step.at >= busy_until:
                name = step.words[step.words.index("--process") + 1]
                host = next(host for host in hosts if name in program_names(self._inventory, host))
                run = re.sub(r"--host \S+", f"--host {host.name}", step.run)
                kept.append(replace(step, run=run))
                busy_until = step.until
        return kept

    def _within_custom_limits(self, steps: Sequence[Step]) -> list[Step]:
        """Leave out each step that would make too many of the user's faults active at once."""
        limits = {kind.name: kind.max_active for kind in self._kinds if kind.is_custom}
        kept = []
        custom_steps: list[Step] = []
        for step in steps:
            if step.custom_name:
                active = [other for other in custom_steps if other.until > step.at] + [step]
                if len(active) > min(limits[other.custom_name] for other in active):
                    continue
                custom_steps.append(step)
            kept.append(step)
        return kept

    def _choose_mixture(self) -> list[Kind]:
        """Return the faults of a mixed run. The three in every ten runs share all the kinds."""
        share = self._kinds[self._seed % PLOTS % 3 :: 3] or self._kinds
        return self._rng.sample(share, len(share))

    def _choose_plot(self) -> _Plot:
        """Return the plot whose turn it is, or a simpler one if only one host may be attacked."""
        plots = [
            _Plot(self._fall_behind),
            _Plot(self._vote_again),
            _Plot(self._depose),
            _Plot(self._crash_all),
            _Plot(self._fray),
            _Plot(self._stay_away),
            _Plot(self._fall_behind, DELAY),
        ]
        conditions = (None, self._rng.choice((LOSS, SLOW)), None)
        for position, condition in zip(MIXED_PLOTS, conditions, strict=True):
            plots.insert(position, _Plot(self._mix, condition))
        plot = plots[self._seed % PLOTS]

        must_spare_majority = bool(self._hold)
        has_single_server = len(self._servers) < 2
        needs_several_victims = plot.attack not in (
            self._mix,
            self._fray,
            self._depose,
            self._stay_away,
        )
        if plot.attack == self._crash_all and not must_spare_majority:
            return plot  # it works for a single server too
        if needs_several_victims and (must_spare_majority or has_single_server):
            return _Plot(self._depose, plot.condition)
        return plot

    def _attack(self, plot: _Plot, at: float) -> list[Step]:
        """Draw an attack that starts at a given time. A higher intensity adds mixed faults."""
        steps = plot.attack(self._hosts())
        for _ in range(self._settings.intensity - 1):
            steps += self._mix(self._hosts())

        # A second victim could take away the majority that a test of availability relies on.
        if self._extra_kinds and not self._hold and self._rng.random() < WITH_EXTRA_FAULT:
            steps = self._with_extra_fault(steps)
        return [replace(step, at=round(at + step.at, 1)) for step in steps]

    def _with_extra_fault(self, attack: list[Step]) -> list[Step]:
        """Add a custom fault, or damage to a file, shortly before an attack or during it.

        The plots know nothing about these faults, so they would rarely meet another one otherwise.
        """
        kind = self._rng.choice(self._extra_kinds)
        host = self._rng.choice(self._hosts())
        step = self._step(0, kind, [host], self._length())

        if self._rng.random() < 0.5:
            head_start = self._rng.uniform(0.2, 0.9) * step.seconds
            return [step, *(replace(other, at=other.at + head_start) for other in attack)]

        attack_seconds = max(other.until for other in attack)
        return [*attack, replace(step, at=self._rng.uniform(0.1, 0.8) * attack_seconds)]

    def _mix(self, hosts: list[str]) -> list[Step]:
        """Inject one of the run's faults into one of its targets."""
        rng = self._rng
        target = "minority" if self._hold else rng.choice(self._targets)
        sizes = {
            "minority": self._minority_size,
            "majority": len(hosts) // 2 + 1,
            "all": len(hosts),
        }
        chosen = hosts[:1] if target == "leader" else rng.sample(hosts, sizes.get(target, 1))
        is_partial = rng.random() < 0.5
        return [self._step(0, next(self._mixture), chosen, self._length(0.1), is_partial)]

    def _depose(self, hosts: list[str]) -> list[Step]:
        """Take the leader away for long enough that the others replace it."""
        kind = self._rng.choice((self._cut, self._cut, self._restart))
        return [self._step(0, kind, hosts[:1], self._length(1, 3.5))]

    def _fray(self, hosts: list[str]) -> list[Step]:
        """Cut one of the leader's links, so that the hosts disagree about who is up."""
        kind = PARTITION if PARTITION in self._kinds else self._cut
        return [self._step(0, kind, hosts[:1], self._length(0.8, 2.5), is_partial=True)]

    def _stay_away(self, hosts: list[str]) -> list[Step]:
        """Keep a follower away for so long that it may need more than the log to catch up."""
        kind = self._rng.choice((self._cut, self._restart))
        seconds = max(self._hold, LONG_ABSENCE * self._settings.interval)
        return [self._step(0, kind, hosts[-1:], seconds)]

    def _fall_behind(self, hosts: list[str]) -> list[Step]:
        """Let a minority fall behind, and restart the others just before it returns.

        The leader may stay down for longer, so that the outcome depends on its followers' disks.
        """
        ahead = hosts[: -self._minority_size]  # the leader comes first
        behind = hosts[-self._minority_size :]
        lag = self._length()
        cut_off = self._step(0, self._cut, behind, lag + 0.5)

        restart_together = len(ahead) < 2 or self._rng.random() < 0.3
        if restart_together:
            return [cut_off, self._step(lag, self._restart, ahead, BLINK_SECONDS)]

        leader_restart = self._step(lag, self._restart, ahead[:1], self._length(1, 1.5))
        follower_restart = self._step(lag, self._restart, ahead[1:], BLINK_SECONDS)
        return [cut_off, leader_restart, follower_restart]

    def _crash_all(self, hosts: list[str]) -> list[Step]:
        """Give every node something to recover from, let them work a little, and restart them all.

        The damage from a full disk, for example, only shows when a program reads its data again.
        """
        if FILL_DISK in self._kinds:
            trouble = self._step(0, FILL_DISK, hosts, self._length())
        else:
            trouble = self._step(0, self._cut, hosts[:1], self._length())
        restart_at = trouble.until + self._length(0.3, 0.6)
        return [trouble, self._step(restart_at, self._restart, hosts, BLINK_SECONDS)]

    def _vote_again(self, hosts: list[str]) -> list[Step]:
        """Depose the leader, cut off its successor at once, and restart the nodes that voted.

        The clients are paused meanwhile, so that no writes set the logs apart.
        """
        first = self._step(0, self._restart, hosts[:1], self._length(1, 1.3))
        if self._settings.has_leader:
            cut = self._step(0, self._cut, [NEW_LEADER], self._length(1.3, 1.6))
            voters = hosts[1:]
        else:
            cut = self._step(first.until / 2, self._cut, [hosts[1]], self._length(1.3, 1.6))
            voters = [hosts[0], *hosts[2:]]

        steps = [first, cut, self._step(cut.at, self._restart, voters, BLINK_SECONDS)]
        if self._rest or PAUSE not in self._kinds or not self._settings.has_clients:
            return steps
        quiet = Step(0, f"pause --process client --all --for {first.until:g}")
        return [quiet, *(replace(step, at=step.at + 0.5) for step in steps)]

    def _condition(self, kind: Kind) -> list[Step]:
        """Return the step for a mild fault that lasts all run, to widen the window of every race.

        ``kind`` is SLOW, DELAY or LOSS. The list is empty if that fault cannot be used.
        """
        is_used_by_attacks = kind in (self._cut, self._restart)
        if kind not in self._kinds or is_used_by_attacks:
            return []

        # The fault must outlast the final attack, which may go on after the planned end of the run.
        seconds = min(self._settings.seconds + 5 * self._pace + SPARE_SECONDS, LONGEST_SECONDS)
        if kind is SLOW:
            last_host = self._hosts()[-1]
            return [self._step(0, kind, [last_host], round(seconds))]
        return [self._degrade_every_link(kind, seconds)]

    def _degrade_every_link(self, kind: Kind, seconds: float) -> Step:
        """Return a step that adds DELAY or LOSS to all links from the start of the run."""
        effect = "--loss 5"
        if kind is DELAY:
            delay_ms = min(MAX_DELAY_MS, self._settings.interval * self._rng.choice((20, 40, 60)))
            effect = f"--delay {delay_ms:g}ms"

        # With each host in a group of its own, the effect applies to every link.
        groups = "|".join(host.name for host in self._inventory.hosts)
        return Step(0, f"partition --groups '{groups}' {effect} --for {seconds:.0f}")

    def _favorite(self, kinds: Sequence[Kind]) -> Kind:
        """Choose one of these faults, usually the first, or any fault if there are none."""
        usable = kinds or self._kinds
        return usable[0] if self._rng.random() < 0.8 else self._rng.choice(usable)

    def _length(self, low: float = 0.6, high: float = 1.2) -> float:
        return max(0.1, self._hold, round(self._rng.uniform(low, high) * self._pace, 1))

    def _hosts(self) -> list[str]:
        """Return the servers in random order, but starting with the leader if it is known."""
        if not self._settings.has_leader:
            return self._rng.sample(self._servers, len(self._servers))
        leader, *followers = roles(self._servers)
        return [leader, *self._rng.sample(followers, len(followers))]

    def _step(
        self, at: float, kind: Kind, hosts: Sequence[str], seconds: float, is_partial: bool = False
    ) -> Step:
        """Aim a fault at some hosts. A partial network fault affects only one of their links."""
        words = [kind.command]
        if kind.program == LINKS:
            words.append(self._links_of(hosts, is_partial))
        elif kind.program == HOST:
            words.append(f"--host {','.join(hosts)}")
        elif kind.program == ANY:
            words.append(self._users_program_on(kind, hosts))
        else:
            words.append(self._word_count_program_on(kind, hosts))

        words.append(self._rng.choice(kind.effects) if kind.effects else kind.options)
        if kind.takes_seed:
            words.append(random_seed_option(self._rng))
        # `fab chaos` also checks that a program comes back when nothing but supervisord starts it.
        is_left_to_supervisor = seconds <= BLINK_SECONDS and not self._settings.has_clients
        if kind.lasts or (kind.can_last and not is_left_to_supervisor):
            words.append(f"--for {round(seconds, 1):g}")
        return Step(at, " ".join(filter(None, words)))

    def _users_program_on(self, kind: Kind, hosts: Sequence[str]) -> str:
        """Return the options that select one of the user's programs."""
        if kind.is_custom:  # each step must count as a single active fault
            hosts = hosts[:1]

        if kind.process:
            program = self._inventory.program(kind.process)
            return f"--host {','.join(self._among(program.hosts, hosts))}"
        program = self._rng.choice(self._inventory.programs)
        return f"--process {program.name} --host {','.join(self._among(program.hosts, hosts))}"

    def _word_count_program_on(self, kind: Kind, hosts: Sequence[str]) -> str:
        """Return the options that select Redis, the driver or one of the workers."""
        inventory = self._inventory
        hosts_by_program = {"driver": inventory.origins, "redis": inventory.redis_hosts}
        its_hosts = hosts_by_program.get(kind.program, inventory.hosts)
        chosen = self._among([host.name for host in its_hosts], hosts)
        options = f"--host {','.join(chosen)}"
        if kind.program != "worker":
            return options

        workers = min(inventory.workers_of(inventory.host(name)).per_host for name in chosen)
        return f"{options} --worker {self._rng.randrange(workers)}"

    def _among(self, its_hosts: Sequence[str], hosts: Sequence[str]) -> Sequence[str]:
        """Return ``hosts`` if a program runs on all of them, or else as many of ``its_hosts``."""
        runs_on_every_server = set(its_hosts).issuperset(self._servers)  # so it can take any role
        if runs_on_every_server or set(its_hosts).issuperset(hosts):
            return hosts
        return self._rng.sample(its_hosts, min(len(hosts), len(its_hosts)))

    def _links_of(self, targets: Sequence[str], is_partial: bool) -> str:
        """Return the `partition` options that cut the targets off from the other hosts.

        If ``is_partial`` is set, they select only one random link of the first target.
        """
        peers = self._peers_of(targets)
        if not peers:  # every host is a target, so cut them off from each other
            groups = "|".join(targets)
            return f"--groups '{groups}'"

        if is_partial:
            peer = self._rng.choice(peers)
            source, destination = self._rng.sample([targets[0], peer], 2)
            option = self._rng.choice(("--between", "--one-way"))
            return f"{option} {source}:{destination}"

        return f"--isolate {','.join(targets)}"

    def _peers_of(self, targets: Sequence[str]) -> list[str]:
        """Return the servers that are not targets, followed by the hosts that are not servers."""
        other_servers = [server for server in self._hosts() if server not in targets]
        all_hosts = self._inventory.hosts
        non_servers = [host.name for host in all_hosts if host.name not in self._servers]
        return other_servers + non_servers
