"""Write schedules as scripts, and find the steps at which to interrupt them.

A script is a comma-separated list of actions and bursts. The burst `h1w1!` runs a process until it
is idle, and `h1w1!23` also loses its requests to h2 and h3. `h1w1?` runs a worker until it has
claimed a file.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial

from faultline.course.grader.sandbox.search.actions import Action, Verb
from faultline.course.grader.sandbox.search.worlds.world import CallSite, ChooseVerb, Plan, World
from faultline.course.lab_contract import MAX_STALL_SECONDS

#: A function that carries out a plan without letting the job finish, and returns its world.
Rehearse = Callable[[Plan], World]
#: The most commands in a row from one process.
MAX_BURST = 300
#: How many iterations of a loop get faults.
ITERATIONS = 3
#: The most commands that a worker gets for claiming a file.
MAX_STEPS_TO_CLAIM = 20

#: A rival that starts after a wait takes over the work.
TAKEOVER = "h1:wait,h1w2!"
LONGEST_WAIT = f"h1:wait:{MAX_STALL_SECONDS}"


def replay(actions: Iterable[Action], world: World) -> None:
    for action in actions:
        world.act(action)


def play(script: str, world: World) -> None:
    for part in filter(None, script.split(",")):
        name, is_burst, lost_host_numbers = part.partition("!")
        if is_burst:
            unreachable = [f"h{number}" for number in lost_host_numbers]
            burst(world, name, partial(lose_requests_to, unreachable))
        elif part.endswith("?"):
            _claim_file(world, part.removesuffix("?"))
        else:
            world.act(Action.parse(part))


def without_loss(_host: str) -> Verb:
    return Verb.SEND


def lose_requests_to(unreachable: Sequence[str], host: str) -> Verb:
    return Verb.LOSE_REQUEST if host in unreachable else Verb.SEND


def burst(
    world: World, name: str, choose_verb: ChooseVerb, limit: int = MAX_BURST, thread: int = 0
) -> None:
    """Run a process until it is idle, or has sent ``limit`` commands."""
    for _ in range(limit):
        if not world.step(name, choose_verb, thread) or not world.is_busy(name):
            return


def _claim_file(world: World, name: str) -> None:
    """Run a worker until it opens an input file."""
    opened_before = world.files_opened()
    for _ in range(MAX_STEPS_TO_CLAIM):
        if not world.step(name, without_loss) or world.files_opened() > opened_before:
            return


def interrupt(actions: Sequence[Action], script: str, world: World) -> None:
    """Carry out the actions that lead up to a fault, and then the script that injects it."""
    replay(actions, world)
    play(script, world)


def early_iterations(world: World, first_step: int) -> Iterator[int]:
    """Yield the indexes of a world's actions, except for the later iterations of each loop."""
    visits: Counter[CallSite | None] = Counter()
    for step in range(first_step, len(world.actions)):
        call_site = world.call_sites.get(step)
        visits[call_site] += 1
        if visits[call_site] <= ITERATIONS:
            yield step


def first_and_last_iterations(world: World, first_step: int) -> list[int]:
    """Return the steps that sent a command, but only the first two and the last of each loop."""
    loops: defaultdict[CallSite, list[int]] = defaultdict(list)
    for step, call_site in world.call_sites.items():
        if step >= first_step:
            loops[call_site].append(step)

    steps = {step for loop in loops.values() for step in (*loop[:2], loop[-1])}
    return sorted(steps)
