"""Export a replica to a state file, and merge such a file into replicas.

Hosts do the work (``python -m wc export`` and ``import``); this module transfers the
state file. On a host the file is temporary, and is removed even after a failure.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from faultline.wc_client.host_file import host_file
from faultline.wc_client.hosts import Answer, HostError, WordCountHosts
from provision.inventory.model import Host
from provision.reporting.formats import plural
from provision.user_files import user_file


def export(cluster: WordCountHosts, source: str, path: Path, job: str) -> Answer:
    """Write one replica's state to a file on this machine. Raises ConnectorError, OSError.

    Returns {"replica", "jobs", "dots", "bytes", "without_deltas"}. The file appears only when it
    is complete.
    """
    host = cluster.inventory.host(source)
    with host_file(cluster, host, "state") as remote:
        words = ("export", "--job", job, "--out", remote.path)
        answer: Answer = cluster.ask(host, *words, timeout=None)
        content = remote.get()
    if len(content) != answer["bytes"]:
        raise HostError(source, f"sent {len(content)} bytes of a file of {answer['bytes']}")
    user_file.write(path, content)
    return answer


def merge_file(
    cluster: WordCountHosts, path: Path, targets: Sequence[str], job: str
) -> dict[str, Answer | HostError]:
    """Merge a file into the targets, each on its own host. Raises OSError if it cannot be read.

    Returns by target {"jobs", "copied", "left", "digests": {job: digest}}, or its error.
    """
    content = path.read_bytes()  # read once, for all hosts

    def merge_on(host: Host, target: str) -> Answer:
        with host_file(cluster, host, "state") as remote:
            remote.put(content)
            words = ("import", "--job", job, "--file", remote.path, "--target", target)
            answer = cluster.ask(host, *words, timeout=None)
        return {"jobs": answer["jobs"], **answer["targets"][target]}

    def merge(host: Host) -> Answer:
        answer = merge_on(host, host.name)
        for other in cluster.inventory.replicas:  # its archive may have the deltas for the rest
            if answer["left"] and other != host:
                with suppress(HostError):
                    more = merge_on(other, host.name)
                    answer = more | {"copied": answer["copied"] + more["copied"]}
        return answer

    return cluster.on_all(merge, [cluster.inventory.host(name) for name in targets])


def agree(answers: dict[str, Answer]) -> bool:
    """Return True if all targets hold the same, and everything that is in the file."""
    states = [answer["digests"] for answer in answers.values()]
    whole = not any(answer["left"] for answer in answers.values())
    return whole and all(state == states[0] for state in states)


def file_lines(path: Path, answers: dict[str, Answer]) -> list[str]:
    """Describe the merge of a file, in lines of text."""
    lines = []
    for name, answer in answers.items():
        left = f"; {plural(answer['left'], 'dot')} of the file could not be merged"
        lines.append(
            f"{name}: {', '.join(answer['jobs'])}: copied {plural(answer['copied'], 'dot')} from "
            f"{path}{left if answer['left'] else ', nothing more of it is missing'}"
        )
    if not agree(answers) and len(answers) > 1:
        lines.append(f"{', '.join(answers)} differ; fab read-repair makes them equal")
    return lines
