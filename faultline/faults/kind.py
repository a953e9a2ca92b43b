"""A kind of fault: a row of the table (table.py), and its plan for a target."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from random import Random
from typing import Literal, NamedTuple

from provision.agent.faults.engine import StartFault
from provision.agent.faults.fault import Fault
from provision.connect.contract import Connector
from provision.inventory.model import Inventory

#: Timelines and the dashboard show a fault by this. A frozen process still counts as running.
Effect = Literal["kills", "stops", "freezes", "slows", "crashes", "cuts"]
#: In place of a program: any process, which --process names; the links between hosts; a host.
ANY, LINKS, HOST = "*", "links", ""


class FaultPlan(NamedTuple):
    """The `fault` that a host is to inject, and the `text` that describes it in `fab status`.

    It is injected again `every` so many seconds, unless that is 0.
    """

    text: str
    fault: Fault
    every: float = 0.0

    def request(self, kind: Kind, id_: str, target: str, seconds: float) -> StartFault:
        """Return the request that starts it. With 0 seconds it is over at once."""
        return StartFault(id=id_, kind=kind.name, target=target, seconds=seconds, **self._asdict())


class Strike(NamedTuple):
    """The moment in which an armed fault fired: its target, and a text that no other one has."""

    target: str
    text: str


@dataclass(frozen=True, eq=False)
class Kind:
    #: The command that begins it. Hosts store this name.
    name: str
    effect: Effect
    #: Its target: worker, driver, redis, ANY, LINKS or HOST.
    program: str = ANY
    #: The command that ends it before its deadline.
    ends: str = ""
    #: False if it is over at once, unless an option repeats it.
    lasts: bool = False
    #: True if the target may lose what it had not saved.
    loses_data: bool = False
    #: True if it asks first, without --yes.
    asks: bool = False
    #: Returns why a cluster cannot have it, with the remedy; "" if it can.
    refusal: Callable[[Inventory], str] = lambda _: ""
    #: Its name for `fab chaos --faults`; "" if chaos never draws it.
    drawn_as: str = ""
    #: The options that chaos and the dashboard give it, besides its target and --for; or a function
    #: that draws them, for LINKS and HOST with the target.
    options: str = ""
    draw: Callable[[Random, Inventory], str] | None = None
    #: For a fault that is only armed, and takes effect when work reaches it: lists the strikes so
    #: far, given a host's connector and folder. Other faults take effect unless they fail.
    strikes: Callable[[Connector, str], set[Strike]] | None = None
    short_forms: list[Kind] = field(default_factory=list, init=False)

    def short(self, name: str, program: str, *, ends: str = "", drawn_as: str = "") -> Kind:
        """Declare the name under which hosts record this kind for one program: kill-worker."""
        form = replace(self, name=name, program=program, ends=ends, drawn_as=drawn_as)
        self.short_forms.append(form)
        return form

    def on(self, program: str) -> Kind:
        """Return the form in which this kind hits a program."""
        return next((form for form in self.short_forms if form.program == program), self)

    @property
    def names(self) -> list[str]:
        """The names under which hosts store it."""
        return [kind.name for kind in (self, *self.short_forms)]

    def id(self, *parts: str) -> str:
        """Return the ID of a fault of this kind."""
        return "-".join((self.name, *parts))

    def owns(self, fault_id: str) -> bool:
        """Return True if `id` can have made an ID."""
        return fault_id.startswith(self.id(""))


def aside(rng: Random) -> Random:
    """Return a generator for a further choice, after which a released seed draws on as it did."""
    return Random(str(rng.getstate()))  # noqa: S311 - to be repeated, not secret
