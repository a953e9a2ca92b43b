"""Options shared by the fault commands: targets, durations and partition shapes."""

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
    Duration, "Heal the fault automatically after this long, such as 90s, 20m or 1h (default: 60s)."
]


class Targets(TypedDict, total=False):
    """Options that select the hosts to inject a fault into."""

    host: Annotated[
        Hosts,
        "Target hosts, such as h1,h2 (default: the first host, or every host with --all or"
        " --random).",
    ]
    random: Annotated[bool, "Pick one matching target at random."]
    seed: Seed
    dry_run: DryRun


class WholeHosts(Targets, total=False):
    all: Annotated[bool, "Target all hosts."]


class Workers(Targets, total=False):
    worker: Annotated[Number, "Worker number (default: 0, or every worker with --all or --random)."]
    all: Annotated[bool, "Target every process that matches the other options."]


class LastingWorkers(Workers, total=False):
    for_: For


class Process(Workers, total=False):
    process: Annotated[
        Text,
        "Process name as shown by `fab status`, such as redis or worker-0. Defaults to your"
        " program if you have only one.",
    ]


class LastingProcess(Process, total=False):
    for_: For


Cpu = Annotated[Percent, "CPU limit as a percentage of one core (50 is half a core)."]
To = Annotated[Percent, "CPU limit relative to what the process can currently use, such as 50%."]
Unmeasured = Annotated[bool, "Do not measure the fault's effect. This saves a few seconds."]
OnlyHosts = Annotated[
    Hosts, "Limit the command to these hosts, such as h1,h2 (default: all affected hosts)."
]


class AffectedProcess(TypedDict, total=False):
    process: Annotated[Text, "Limit the command to this process (default: all affected processes)."]
    host: OnlyHosts
    worker: Annotated[
        Number, "Limit the command to this worker number (default: all affected workers)."
    ]
    all: Annotated[bool, "Select all matching processes (the default)."]


class Shape(TypedDict, total=False):
    """Options that select which links a partition affects, and how."""

    isolate: Annotated[
        Hosts, "Isolate each of these hosts, such as h2,h3 (default: the last host)."
    ]
    groups: Annotated[
        Nested,
        Value("GROUPS", several=True, joint=","),
        "Split the hosts into groups that cannot reach each other, such as 'h1|h2,h3'.",
    ]
    one_way: Annotated[
        Links, "Block one direction only. For example, h1:h2 drops packets from h1 to h2."
    ]
    links: Annotated[
        Links,
        "Block worker-to-Redis links. For example, h1:h2 disconnects h1's workers from h2's Redis.",
    ]
    ring: Annotated[
        bool,
        "Partition the network into a ring, so that each host sees a different majority of the"
        " cluster. Requires at least 3 hosts.",
    ]
    random: Annotated[bool, "Block a random set of one-way links."]
    seed: Seed
    loss: Annotated[Percent, "Drop only this percentage of packets."]
    rate: Annotated[Text, "Limit traffic to this rate (such as 1mbit) instead of blocking it."]
    delay: Annotated[
        Duration,
        "Add this much delay (such as 50ms) in each direction instead of dropping packets.",
    ]
    jitter: Annotated[Duration, "Vary --delay randomly by this much, such as 10ms."]
    port: Annotated[
        Ports, "Only affect traffic to or from these TCP and UDP ports, such as 7000,7001."
    ]
