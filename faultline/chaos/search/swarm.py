"""Draw schedules by swarm testing: each run has a few kinds of fault, a pace and its own targets.

Runs that draw from one mixture are all alike, and one kind of fault often repairs the damage that
another needs. See Groce et al., Swarm Testing, 2012. Consecutive seeds take turns among the plots,
so ten runs try them all. `bench/bugs` measures the effect of a change here, but a released seed
must keep its schedule.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import cycle
from random import Random

from faultline.chaos.scenario import LINK_EFFECTS, Scenario, Step
from faultline.chaos.search.aiming import START_SECONDS, Schedules
from faultline.chaos.search.leaders import LEADER, NEW_LEADER, candidates, roles
from faultline.faults.kind import ANY, HOST

#: The faults after which a program starts again, and those that cut it off but keep its memory.
RESTARTS, CUTS = ("power-cut", "kill", "stop"), ("partition", "pause", "reset")
#: A condition is healed with the run. Its deadline allows this long for steps that have to wait.
SPARE_SECONDS = 100
#: How long a program stays down in a quick restart.
BLINK_SECONDS = 0.1


class Swarm:
    """The choices of one run.

    To test availability, ``rest`` is the shortest pause after an attack. If ``hold`` is set, faults
    last at least that long, and leave a majority of the hosts alone.
    """

    def __init__(self, settings: Schedules, seed: int, rest: float = 0, hold: float = 0) -> None:
        self._settings, self._seed, self._rest, self._hold = settings, seed, rest, hold
        self._rng = rng = Random(seed)  # noqa: S311 - must be reproducible
        self._kinds = {kind.drawn_as: kind for kind in settings.kinds}
        self._restart, self._cut = self._favorite(RESTARTS), self._favorite(CUTS)
        # Between them, the three mixed runs in every ten use every kind of fault.
        few = [*self._kinds][seed % 10 % 3 :: 3] or [*self._kinds]
        # The damage from a full disk only shows when the program reads its data again.
        self._few = cycle(rng.sample(few, len(few)) + [self._restart] * ("fill-disk" in few))
        self._targets = rng.sample(["one", "minority", "majority", "all", "leader"], 2)
        self._pace = settings.interval * rng.choice((0.7, 1, 1.4))
        self._servers = candidates(settings.inventory)
        self._minority = max(1, (len(self._servers) - 1) // 2)

    def draw(self) -> Scenario:
        settings, rng = self._settings, self._rng
        plots: list[tuple[Callable[[list[str]], list[Step]], str]] = [
            (self._fall_behind, ""), (self._mix, ""), (self._restart_all, ""), (self._depose, ""),
            (self._vote_again, ""), (self._mix, rng.choice(("loss", "slow"))), (self._fray, ""),
            (self._chase_leader, "delay"), (self._fall_behind, "delay"), (self._mix, ""),
        ]  # fmt: skip
        plot, condition = plots[self._seed % len(plots)]
        if (self._hold or len(self._servers) < 2) and plot not in (self._mix, self._fray):
            plot = self._depose
        conditions = [] if self._rest or self._hold else self._condition(condition)
        steps: list[Step] = []
        at = min(START_SECONDS, settings.seconds / 2)
        while at < settings.seconds:
            attack = plot(self._hosts())
            attack += (s for _ in range(settings.intensity - 1) for s in self._mix(self._hosts()))
            attack = [replace(step, at=round(at + step.at, 1)) for step in attack]
            if steps and max(step.at for step in attack) >= settings.seconds:
                break
            steps += sorted((s for s in attack if s.at < settings.seconds), key=lambda s: s.at)
            at = max(step.until for step in attack) + max(self._rest, self._length(0.2, 0.7))
        return Scenario.of(steps, conditions)

    def _mix(self, hosts: list[str]) -> list[Step]:
        """Inject one of the run's faults into one of its targets."""
        rng = self._rng
        target = "minority" if self._hold else rng.choice(self._targets)
        sizes = {"minority": self._minority, "majority": len(hosts) // 2 + 1, "all": len(hosts)}
        chosen = hosts[:1] if target == "leader" else rng.sample(hosts, sizes.get(target, 1))
        is_partial = rng.random() < 0.5
        return [self._step(0, next(self._few), chosen, self._length(0.1), is_partial)]

    def _depose(self, hosts: list[str]) -> list[Step]:
        """Take the leader away for long enough that the others replace it."""
        name = self._rng.choice((self._cut, self._cut, self._restart))
        return [self._step(0, name, hosts[:1], self._length(1, 3.5))]

    def _fray(self, hosts: list[str]) -> list[Step]:
        """Cut one of the leader's links, so that the hosts disagree about who is up."""
        name = "partition" if "partition" in self._kinds else self._cut
        return [self._step(0, name, hosts[:1], self._length(0.8, 2.5), is_partial=True)]

    def _fall_behind(self, hosts: list[str]) -> list[Step]:
        """Let a minority fall behind, and restart the others just before it returns.

        The leader may stay down for longer, so that the outcome depends on its followers' disks.
        """
        ahead, behind, lag = hosts[: -self._minority], hosts[-self._minority :], self._length()
        steps = [self._step(0, self._cut, behind, lag + 0.5)]
        if len(ahead) < 2 or self._rng.random() < 0.3:
            return [*steps, self._step(lag, self._restart, ahead, BLINK_SECONDS)]
        steps.append(self._step(lag, self._restart, ahead[:1], self._length(1, 1.5)))
        return [*steps, self._step(lag, self._restart, ahead[1:], BLINK_SECONDS)]

    def _restart_all(self, hosts: list[str]) -> list[Step]:
        """Force an election, so that there is a term to forget, and then restart every node.

        One node stays down while the others move on, and returns just as they restart again.
        """
        first = self._step(0, self._cut, hosts[:1], self._length(0.8))
        late = self._step(first.until, self._restart, hosts[:1], self._length(1.6, 2))
        others = self._step(first.until, self._restart, hosts[1:], BLINK_SECONDS)
        return [first, late, others, self._step(late.until - 0.2, self._restart, hosts, 0.2)]

    def _chase_leader(self, hosts: list[str]) -> list[Step]:
        """Depose the leader, and cut off its successor before it has replicated much."""
        first = self._step(0, self._restart, hosts[:1], self._length(1, 1.3))
        at, successor = (0.0, NEW_LEADER) if LEADER in hosts else (first.until / 2, hosts[1])
        return [first, self._step(at, self._cut, [successor], self._length(1.3, 1.6))]

    def _vote_again(self, hosts: list[str]) -> list[Step]:
        """Chase the leader while no writes set the logs apart, and restart those who voted."""
        first, cut = self._chase_leader(hosts)
        voters = hosts[1:] if LEADER in hosts else [hosts[0], *hosts[2:]]
        steps = [first, cut, self._step(cut.at, self._restart, voters, BLINK_SECONDS)]
        if self._rest or "pause" not in self._kinds:
            return steps
        quiet = Step(0, f"pause --process client --all --for {first.until:g}")
        return [quiet, *(replace(step, at=step.at + 0.5) for step in steps)]

    def _condition(self, name: str) -> list[Step]:
        """Return a mild fault that lasts for the whole run, to widen the window of every race."""
        if name not in self._kinds or name in (self._cut, self._restart):
            return []
        seconds = self._settings.seconds + 5 * self._pace + SPARE_SECONDS
        if name == "slow":
            return [self._step(0, name, self._hosts()[-1:], round(seconds))]
        groups = "|".join(host.name for host in self._settings.inventory.hosts)
        delay = min(1000, self._settings.interval * self._rng.choice((20, 40, 60)))
        effect = f"--delay {delay:g}ms" if name == "delay" else "--loss 5"
        return [Step(0, f"partition --groups '{groups}' {effect} --for {seconds:.0f}")]

    def _favorite(self, names: Sequence[str]) -> str:
        """Choose one of these faults, usually the first, or any fault if they are all excluded."""
        usable = [name for name in names if name in self._kinds] or [*self._kinds]
        return usable[0] if self._rng.random() < 0.7 else self._rng.choice(usable)

    def _length(self, low: float = 0.6, high: float = 1.2) -> float:
        return max(0.1, self._hold, round(self._rng.uniform(low, high) * self._pace, 1))

    def _hosts(self) -> list[str]:
        """Return the servers in random order, but starting with the leader if it is known."""
        if not self._settings.has_leader:
            return self._rng.sample(self._servers, len(self._servers))
        leader, *followers = roles(self._servers)
        return [leader, *self._rng.sample(followers, len(followers))]

    def _step(
        self, at: float, name: str, hosts: Sequence[str], seconds: float, is_partial: bool = False
    ) -> Step:
        """Aim a fault at some hosts. A partial network fault affects only one of their links."""
        rng, kind, inventory = self._rng, self._kinds[name], self._settings.inventory
        if kind.program == ANY:
            program = rng.choice(inventory.programs)
            if not ({*self._servers} <= {*program.hosts} or {*hosts} <= {*program.hosts}):
                hosts = rng.sample(program.hosts, min(len(hosts), len(program.hosts)))
            options = f"{kind.options} --process {program.name} --host {','.join(hosts)}"
        elif kind.program == HOST:
            options = f"--host {','.join(hosts)}"
        else:
            shape = f"--isolate {','.join(hosts)}"
            others = [host for host in self._hosts() if host not in hosts]
            others += (host.name for host in inventory.hosts if host.name not in self._servers)
            if not others:
                shape = f"--groups '{'|'.join(hosts)}'"
            elif is_partial:
                pair = ":".join(rng.sample([hosts[0], rng.choice(others)], 2))
                shape = f"{rng.choice(('--between', '--one-way'))} {pair}"
            options = f"{shape} {rng.choice(LINK_EFFECTS.get(name, ['']))}"
        return Step(at, f"{kind.name} {options.strip()} --for {round(seconds, 1):g}")
