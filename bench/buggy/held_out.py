"""Bugs that were written without sight of the search. Do not read or run them while you tune it."""

from dataclasses import replace

from bench.buggy.catalog import Step, Subject, inventory

RAFT = "python3 -u -m servers.blind_raft {address} {peers:{address}}"
MESH = "python3 -u -m servers.blind_mesh {address} {h1} {peers:{address}}"

LOST = r"lost [\d,]+ of [\d,]+ acknowledged element"
DUPLICATED = "duplicated element"
NOT_LINEARIZABLE = "not linearizable"
DISAGREE = "final reads of 's' disagree"

RAFT_CONTROL = Subject(
    "blind-control-a", "The Raft store without a bug.", "this benchmark", inventory(RAFT)
)
MESH_CONTROL = Subject(
    "blind-control-b",
    "The mesh store without a bug.",
    "this benchmark",
    inventory(MESH, disks=True),
    leader=None,
)
CONTROLS = [RAFT_CONTROL, MESH_CONTROL]


def _planted(
    name: str, control: Subject, bug: str, description: str, symptoms: list[str], *schedule: Step
) -> Subject:
    (program,) = control.inventory["programs"]
    buggy_program = program | {"command": f"{program['command']} --bug {bug}"}
    return replace(
        control,
        name=name,
        description=description,
        origin="planted",
        inventory={**control.inventory, "programs": [buggy_program]},
        schedule=schedule,
        symptom="|".join(symptoms),
    )


#: The search has been tuned on these bugs, so they are no longer held out.
USED_FOR_TUNING = [
    _planted(
        "blind-1",
        MESH_CONTROL,
        "stale-marker",
        "The marker of a clean shutdown is never removed, so a later crash skips the journal.",
        [LOST, DISAGREE, NOT_LINEARIZABLE],
        (1, "stop --host h2 --for 1"),
        (4.5, "kill --host h2"),
    ),
]

BUGS = [
    _planted(
        "blind-2",
        RAFT_CONTROL,
        "replay-appends",
        "A restart brings back the entries that a deposed leader had to overwrite.",
        [LOST, DUPLICATED, DISAGREE, NOT_LINEARIZABLE],
        (1, "partition --isolate {leader} --for 10"),
        (13, "kill --host {follower1},{follower2}"),
    ),
    _planted(
        "blind-3",
        MESH_CONTROL,
        "refused-means-dead",
        "A refused connection is taken as proof that a peer is down and has lost its cache.",
        [NOT_LINEARIZABLE],
        (1, "partition --isolate h1 --reset --for 1"),
        (3.5, "partition --isolate h1 --reset --for 1"),
        (6, "partition --isolate h1 --reset --for 1"),
    ),
    _planted(
        "blind-4",
        MESH_CONTROL,
        "forgotten-numbers",
        "Checkpoints omit the peers' numbers, so a retry after a restart is applied again.",
        [DUPLICATED],
        (1, "partition --one-way h2:h3 --for 7"),
        (5.5, "kill --host h2"),
    ),
    _planted(
        "blind-5",
        RAFT_CONTROL,
        "answer-by-index",
        "A deposed leader answers a request when another entry commits at the same index.",
        [LOST, NOT_LINEARIZABLE],
        (1, "partition --isolate {leader} --for 2.5"),
        (5, "partition --isolate {new_leader} --for 3.5"),
    ),
    _planted(
        "blind-6",
        MESH_CONTROL,
        "failed-checkpoint",
        "The journal is emptied even if the checkpoint failed, so a restart loses its records.",
        [LOST, DISAGREE, NOT_LINEARIZABLE],
        (1, "fill-disk --all --for 6"),
        (4.5, "kill --all"),
    ),
    _planted(
        "blind-7",
        MESH_CONTROL,
        "capped-batch",
        "A peer that has fallen behind is sent one batch, but its whole backlog counts as shipped.",
        [LOST, DISAGREE],
        (1, "partition --isolate h3 --for 9"),
    ),
]
