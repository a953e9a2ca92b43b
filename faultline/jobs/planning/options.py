"""Validate the `start-job` and `stream` options, and fill in defaults from the inventory."""

from __future__ import annotations

from faultline.jobs import option_values as allowed
from faultline.jobs.planning import commit_variants, input_patterns
from faultline.jobs.planning.specifying import JobRequest
from provision.connect.factory import capabilities
from provision.inventory.model import Inventory
from provision.inventory.units import QuantityOption, TextOption, count
from provision.reporting.exit_codes import UsageError
from wc.text.charset import codec_name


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
    encoding: TextOption = None,
    column: TextOption = None,
) -> JobRequest:
    """Build a job request from command options.

    Raises UsageError if an option is missing or invalid, or conflicts with another option or the
    inventory.
    """
    if update and not name:
        raise UsageError("--update requires --name. Specify the job whose files have changed.")
    if update and (publish is not None or repair):
        option = "--repair" if publish is None else "--publish"
        raise UsageError(
            f"{option} cannot be used with --update. You can only set {option} for a new job."
        )
    repair = allowed.REPAIR.optional("--repair", repair, None)
    if not inputs and not name:
        raise UsageError(
            "--input is required. Specify the files to count, for example --input '/path/*.txt'."
        )
    if local and capabilities(inventory).is_local:
        raise UsageError(
            "--local cannot be used on this cluster, because all hosts run on one machine and see "
            "the same files."
        )
    if workers is not None and (local or not inventory.job.shared_files):
        raise UsageError(
            "--workers cannot be used when each host counts its own files, because every host "
            "needs workers."
        )
    all_workers = inventory.workers.per_host * len(inventory.hosts)
    defaults = inventory.job
    if write_quorum is not None and inventory.redis.replication == "wait":
        raise UsageError(
            '--write-quorum cannot be used with replication = "wait". In this mode, all jobs use '
            f"[workers] write_quorum from the inventory ({inventory.workers.write_quorum})."
        )
    typed = {
        "tokenizer": tokenizer,
        "encoding_errors": encoding_errors,
        "split_size": split_size,
        "local": local,
    }
    tokenizer = allowed.TOKENIZER.option("--tokenizer", tokenizer or defaults.tokenizer)
    if column is not None and not column.strip():
        raise UsageError(f"--column must be the name of a column, got {column!r}.")
    if column and inputs and not update and tokenizer != "tweets-csv":
        raise UsageError("--column only applies to CSV files. Add --tokenizer tweets-csv.")
    return JobRequest(
        input=input_patterns.joined(inputs),
        name=name or "",
        tokenizer=tokenizer,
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
        encoding=None if encoding is None else encoding_option(encoding),
        column=column,
        given=frozenset(option for option, value in typed.items() if value),
        usual_quorum=inventory.workers.write_quorum,
        all_workers=all_workers,
    )


def encoding_option(typed: str) -> str:
    """Return the codec for --encoding, or "" for UTF-8. Raises UsageError if there is none."""
    try:
        return codec_name(typed)
    except ValueError as error:
        raise UsageError(str(error)) from None
