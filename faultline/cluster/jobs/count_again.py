"""Tell the user how to count a job again, if it cannot be changed or continued."""

from __future__ import annotations

import shlex

from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.jobs.options import option_conflicts
from faultline_common.files.redaction import without_secrets
from faultline_common.reporting.formats import format_inputs
from provision.inventory.schema import Inventory
from wc.jobs.job_options import JOB_OPTIONS
from wc.jobs.spec import JobSpec
from wc.requests.word_count_request import option_name


def recount_command(inventory: Inventory, spec: JobSpec) -> str:
    """Return the command that recounts a job from scratch."""
    inputs = format_inputs(without_secrets(spec.input))
    command = f"fab start-job --replace --name {spec.name} {inputs}"
    if inventory.job.shared_files and not spec.shared:
        command += " --local"

    defaults = JOB_OPTIONS.defaults | {
        "tokenizer": inventory.job.tokenizer,
        "encoding_errors": inventory.job.encoding_errors,
    }
    for name, value in option_conflicts.reading_options(spec).items():
        is_default = value is None or value == defaults[name]
        # Without --column, the files would be read as plain text, so even "text" must be passed.
        selects_field = name == "column" and spec.by_field
        if selects_field or not is_default:
            command += f" {option_name(name)} {shlex.quote(value)}"
    return command


def explain_other_rules(inventory: Inventory, spec: JobSpec) -> str:
    """Say that a job with `other_rules` has to be counted again, and how."""
    if spec.tasks:
        remedy = "Repeat its `fab map-reduce` command with a new --name and --output."
    else:
        remedy = f"Run `{recount_command(inventory, spec)}`."
    return (
        f"Job {spec.name} was counted under other rules, so it has to be counted again before it "
        f"can be verified, updated or resumed. {remedy}"
    )


def refuse_other_rules(inventory: Inventory, spec: JobSpec) -> None:
    """Raise JobError if a job was counted under other rules."""
    if spec.other_rules:
        raise JobError(explain_other_rules(inventory, spec))
