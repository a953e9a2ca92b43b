"""The groups in which `start-job` and `stream` pass their options to a word count.

The options that the hosts need too are in wc/jobs/job_options.py.
"""

from typing import Annotated, NamedTuple

from faultline.cluster.commands.option_types import Duration, File, Globs, Number, Seed, Text
from faultline_common.reporting.exit_codes import UsageError
from wc.jobs.job_options import CountingOptions


class JobChoice(NamedTuple):
    """The options of `start-job` that say which job to start, attach to, update or replace."""

    input: Globs
    name: Text
    update: bool
    replace: bool
    force: bool


class EngineChoice(NamedTuple):
    """The options of `start-job` for counting somewhere other than on the cluster."""

    engine: Text
    output: File
    address: Text
    reduces: Number
    folder: File


class StreamOptions(CountingOptions, total=False):
    watch: Annotated[
        File,
        "Watch this directory instead of using --input, and send each new file once it is"
        " complete.",
    ]
    rate: Annotated[Number, "Files per second. Use 'max' to measure the highest sustainable rate."]
    ramp: Annotated[
        Text,
        "Use a linear ramp instead of a fixed --rate. For example, 20:200:60 goes from 20 to"
        " 200 files per second over 60 s.",
    ]
    duration: Annotated[
        Duration,
        "How long to stream, such as 90s (default: until all files are sent, or 10m with --loop).",
    ]
    loop: Annotated[bool, "Send the files repeatedly."]
    poisson: Annotated[bool, "Use Poisson arrivals, with --rate as the mean."]
    seed: Seed
    batch: Annotated[
        Number,
        "Number of files to send at a time, keeping the same average rate (default: 1). With"
        " --tokenizer tweets-csv, this is the number of tweets to send at a time.",
    ]
    policy: Annotated[
        Text,
        "What to do at the --in-flight limit: 'block' (default) delays new files, 'shed'"
        " drops them, and 'scale' delays them and adds workers.",
    ]
    in_flight: Annotated[
        Number, "Maximum number of files sent but not yet counted (default: 5000)."
    ]
    window: Annotated[
        Duration,
        "Also track the most frequent words in time windows of this length, such as 10s or 1m.",
    ]


def refuse_empty_input(input: Globs) -> None:
    """Raise UsageError for an empty list of files, which is not the same as omitting --input.

    A Python caller's glob may have matched nothing, which must not start a job on generated files.
    """
    if input == []:
        raise UsageError("`input` is an empty list. Specify the files to count.")
