"""Types that describe a kind of fault and how to apply it to a target."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from provision.agent.faults.engine import StartFault
from provision.agent.faults.fault import Fault, LoggedFiring
from provision.agent.protocol import Request
from provision.agent.traits import Trait
from provision.inventory.schema import Inventory

# Special values for `Kind.program`.
#: Any process, which the user chooses with --process.
ANY = "*"
#: The network links between hosts.
LINKS = "links"
#: A whole host.
HOST = ""

#: The name of the kind of fault that `fab heal` ends by default.
PARTITION_NAME = "partition"


class FaultPlan(NamedTuple):
    """A `fault` to inject on a host, and the `text` that describes it in `fab status`.

    If `every` is nonzero, the fault is repeated at that interval, in seconds.
    """

    text: str
    fault: Fault
    every: float = 0.0

    def to_request(self, kind: Kind, fault_id: str, target: str, seconds: float) -> StartFault:
        """Build the request that tells a host's agent to inject this fault."""
        return StartFault(
            id=fault_id,
            kind=kind.name,
            traits=kind.traits,
            target=target,
            seconds=seconds,
            text=self.text,
            fault=self.fault,
            every=self.every,
        )


@dataclass(frozen=True, eq=False, kw_only=True)
class Kind:
    """The one declaration of a kind of fault, whether it is built in or comes from the inventory.

    It has all that status, healing, chaos runs and the dashboard need to know about the fault.
    """

    #: The name that hosts store in their records. It is also the command of a built-in fault.
    name: str
    #: What the fault does. The first trait that has a color decides how timelines show it.
    traits: tuple[Trait, ...]
    #: The words that inject the fault, if they differ from its name.
    typed_as: str = ""
    #: What the fault targets: worker, driver, redis, ANY, LINKS or HOST.
    program: str = ANY
    #: Restricts ANY to this one of the user's programs, so that the command needs no --process.
    process: str = ""
    #: The command that heals the fault before its deadline.
    ends: str = ""
    #: False for a one-shot fault, although an option may make it repeat.
    lasts: bool = False
    #: True for a one-shot fault that lasts if it is given --for.
    can_last: bool = False
    #: True if the command measures the fault's effect, unless it is given --unmeasured.
    measures: bool = False
    #: True if the fault can also target the processes of `cluster.clients()`.
    targets_clients: bool = False
    #: True if the command asks for confirmation unless --yes is given.
    asks: bool = False
    #: Returns an error message if the cluster does not support this fault, or "" if it does.
    refusal: Callable[[Inventory], str] = lambda _: ""
    #: False if the dashboard should not offer the fault.
    has_button: bool = True
    #: The name used in `fab chaos --faults`, or "" if chaos runs never use this fault.
    drawn_as: str = ""
    #: How many custom faults a chaos run may keep active at once, if this is one of them.
    max_active: int = 1
    #: The options that chaos runs and the dashboard pass in addition to the target and --for.
    options: str = ""
    #: Alternatives to `options`, of which a chaos run passes one at random.
    effects: tuple[str, ...] = ()
    #: True if the fault makes random choices, so that a replay needs the same --seed.
    takes_seed: bool = False
    #: Set for faults that are armed first and fire later, such as crash points. The request
    #: returns each time that the fault has fired on a host. All other faults take effect as soon as
    #: they are injected.
    firings: Request[set[LoggedFiring]] | None = None
    #: The versions of this kind that target a specific program. See `add_variant`.
    variants: list[Kind] = field(default_factory=list, init=False)

    @property
    def command(self) -> str:
        """The words that inject the fault, without any options."""
        return self.typed_as or self.name

    @property
    def is_custom(self) -> bool:
        """True if the fault comes from the inventory."""
        return Trait.CUSTOM in self.traits

    def add_variant(self, name: str, *, program: str, ends: str = "", drawn_as: str = "") -> Kind:
        """Create and return a variant of this kind for one program, such as `kill-worker`."""
        variant = replace(self, name=name, program=program, ends=ends, drawn_as=drawn_as)
        self.variants.append(variant)
        return variant

    def variant_for(self, program: str) -> Kind:
        """Return the variant for `program`, or this kind itself if there is none."""
        for variant in self.variants:
            if variant.program == program:
                return variant
        return self

    @property
    def names(self) -> list[str]:
        """The names that hosts use for this kind and its variants."""
        return [kind.name for kind in (self, *self.variants)]

    def id(self, *parts: str) -> str:
        """Build an ID for a fault of this kind, such as "pause-redis-1a2b3c"."""
        return "-".join((self.name, *parts))
