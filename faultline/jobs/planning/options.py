"""Check the options of `start-job` and `stream`, and add the inventory's defaults."""

from __future__ import annotations

from faultline.jobs import option_values as allowed
from faultline.jobs.planning import commit_variants, input_patterns
from faultline.jobs.planning.specifying import JobRequest
from provision.connect.factory import abilities
from provision.inventory.model import Inventory
from provision.inventory.units import QuantityOption, TextOption, count
from provision.reporting.exit_codes import UsageError


def job_request(
    inventory: Inventory,
    inputs: list[str],
    *,
    name: TextOption = None,
    tokenizer: TextOption = None,
    encoding_errors: TextOption = None,
    split_size: QuantityOption = None,
    local: bool = False,
    no_speculation: bool = False,
    write_quorum: QuantityOption = None,
    workers: QuantityOption = None,
    publish: QuantityOption = None,
    commit: TextOption = None,
    update: bool = False,
    repair: TextOption = None,
) -> JobRequest:
    """Return the request for a job. Raises UsageError."""
    if update and not name:
        raise UsageError("--update: name the job whose files have changed, --name NAME")
    if update and (publish is not None or repair):
        option = "--repair" if publish is None else "--publish"
        raise UsageError(
            f"{option}: a job keeps what it was started with; leave it out of --update"
        )
    repair = allowed.REPAIR.optional("--repair", repair, None)
    if not inputs and not name:
        raise UsageError("--input is missing: name the files to count, --input '/path/*.txt'")
    if local and abilities(inventory).is_local:
        raise UsageError("--local: the hosts of this cluster are one machine, and share its files")
    if workers is not None and (local or not inventory.job.shared_files):
        raise UsageError("--workers: each host counts its own files here, so all are needed")
    all_workers = inventory.workers.per_host * len(inventory.hosts)
    defaults = inventory.job
    if write_quorum is not None and inventory.redis.replication == "wait":
        raise UsageError(
            '--write-quorum: not with replication = "wait", where [workers] write_quorum in the'
            f" inventory ({inventory.workers.write_quorum}) holds for all jobs"
        )
    return JobRequest(
        input=input_patterns.joined(inputs),
        name=name or "",
        tokenizer=allowed.TOKENIZER.option("--tokenizer", tokenizer or defaults.tokenizer),
        encoding_errors=allowed.ENCODING_ERRORS.option(
            "--encoding-errors", encoding_errors or defaults.encoding_errors
        ),
        split_size=allowed.SPLIT_SIZE.option(
            "--split-size", defaults.split_size if split_size is None else split_size
        ),
        shared=defaults.shared_files and not local,
        speculate=not no_speculation,
        write_quorum=count(1, len(inventory.replicas)).optional("--write-quorum", write_quorum, 0),
        workers=count(1, all_workers).optional("--workers", workers, 0),
        publish=allowed.PUBLISH.optional("--publish", publish, None),
        commit=commit_variants.option(commit, inventory, publish=publish, update=update),
        repair=repair if len(inventory.replicas) > 1 else None,  # one replica needs no repair
    )
