"""The options that several fault commands share: targets, durations, and shapes of partitions."""

from collections.abc import Sequence
from typing import Annotated, TypedDict

from faultline.tasks.options import (
    DryRun,
    Duration,
    Hosts,
    Nested,
    Number,
    Percent,
    Seed,
    Text,
    Value,
)

Links = Annotated[Nested, Value("FROM:TO", several=True, joint=":")]
Ports = Annotated[float | str | Sequence[int | str] | None, Value("PORTS", several=True)]
For = Annotated[
    Duration, "fault duration, after which it ends by itself: 90 or 90s, 20m, 1h (default: 60 s)"
]


class Targets(TypedDict, total=False):
    """Options that select the hosts of a fault."""

    host: Annotated[Hosts, "hosts: h1,h2 (default: the first; all with --all or --random)"]
    random: Annotated[bool, "one matching target, chosen at random"]
    seed: Seed
    dry_run: DryRun


class WholeHosts(Targets, total=False):
    all: Annotated[bool, "all hosts"]


class Workers(Targets, total=False):
    worker: Annotated[Number, "worker number (default: 0; all with --all or --random)"]
    all: Annotated[bool, "every process that matches the other options"]


class LastingWorkers(Workers, total=False):
    for_: For


class Process(Workers, total=False):
    process: Annotated[
        Text,
        "process name as in `fab status`: node, redis, worker-0 (default: your own program, if"
        " there is just one)",
    ]


class LastingProcess(Process, total=False):
    for_: For


Cpu = Annotated[Percent, "CPU limit in percent of one core: 50 is half a core"]
To = Annotated[Percent, "CPU limit relative to the current, measured CPU time: 50%"]
Unmeasured = Annotated[bool, "do not measure the effect, which takes some seconds"]
OnlyHosts = Annotated[Hosts, "only these hosts: h1,h2 (default: all that are affected)"]


class AffectedProcess(TypedDict, total=False):
    process: Annotated[Text, "only this process (default: all that are affected)"]
    host: OnlyHosts
    worker: Annotated[Number, "only this worker number (default: all that are affected)"]
    all: Annotated[bool, "all that match (the default)"]


class Shape(TypedDict, total=False):
    """Options for the links of a partition and for their quality."""

    isolate: Annotated[Hosts, "hosts to cut off from every other host: h2,h3 (default: the last)"]
    groups: Annotated[
        Nested,
        Value("GROUPS", several=True, joint=","),
        "groups that stay connected inside: 'h1|h2,h3'",
    ]
    one_way: Annotated[Links, "one-way cuts: h1:h2 drops packets from h1 to h2"]
    links: Annotated[Links, "worker-to-Redis cuts: h1:h2 cuts h1's workers off from h2's Redis"]
    ring: Annotated[bool, "majority ring: each host reaches a different majority (3+ hosts)"]
    random: Annotated[bool, "random set of one-way cuts"]
    seed: Seed
    loss: Annotated[Percent, "packet loss in percent, instead of a full cut"]
    rate: Annotated[Text, "bandwidth limit, instead of a cut: 1mbit"]
    delay: Annotated[Duration, "packet delay in each direction, instead of a cut: 50ms"]
    jitter: Annotated[Duration, "random variation of --delay: 10ms"]
    port: Annotated[Ports, "only packets from or to these TCP and UDP ports: 7000 or 7000,7001"]
