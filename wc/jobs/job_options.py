"""The options of word count and map-reduce jobs. This is the only place where they are declared.

Each entry in `JobOptions` or `MapReduceOptions` becomes a `fab` option and a typed keyword argument
in Python. Map-reduce options also become options of `python -m wc.mapreduce`. For example:

    pause: Annotated[Number, Option(0.0, maximum=60), "Seconds to wait before each split."]

With this entry, `fab start-job --pause 2` is validated and stored with the job, and a worker reads
it as `spec.options["pause"]`. A map-reduce task would read it as `job.options["pause"]`.

Every `fab` command imports this module, so it must only use the standard library. The options are
`TypedDict`s so that mypy can check keyword arguments against them. The annotations are read at
runtime, so their evaluation must not be postponed.
"""

import os
from collections.abc import Mapping
from datetime import timedelta
from typing import Annotated, Any, Literal, NamedTuple, TypedDict

#: The values that a Python caller may pass. None means that the option was not given.
Text = str | None
Number = float | str | None
Duration = float | str | timedelta | None
File = str | os.PathLike[str] | None

#: Ways to commit a split's counts (docs/how-to/experiments.md). All but "delta" add them to the
#: published sorted set directly.
COMMITS = ("delta", "fcall", "pipeline", "per-word")
#: See wc/text/csv_quoting.py.
QUOTING_STYLES = ("standard", "pandas", "none", "backslash", "spark", "escaped")
#: The default limit on the number of published words. Writing millions of words to a sorted set
#: takes longer than counting them.
DEFAULT_PUBLISHED_WORDS = 100_000


class Option(NamedTuple):
    """An option's default and allowed values. The value is parsed to the type of the default.

    - ``placeholder``: the name of the value in help. DURATION and SIZE also allow units.
    - ``field``: the field of `JobSpec` or `Tasks` that stores the value, if it has its own.
    - ``planning``: True if the value is used to plan the job, instead of being stored as it is.
    - ``engines``: the map-reduce engines that support the option.
    """

    default: str | float | bool = ""
    choices: tuple[str, ...] = ()
    minimum: float = 0
    maximum: float | None = None
    placeholder: str = ""
    field: str = ""
    planning: bool = False
    engines: Literal["all", "cluster", "local"] = "all"

    @property
    def is_extra(self) -> bool:
        """True if the value is stored with the job, but has no field of its own."""
        return not self.field and not self.planning


class DecodingOptions(TypedDict, total=False):
    """The options of every command that reads input files."""

    encoding: Annotated[
        Text,
        Option(placeholder="NAME", field="encoding"),
        "Encoding of the files, such as cp1252 (default: utf-8). A byte order mark takes"
        " precedence.",
    ]
    encoding_errors: Annotated[
        Text,
        Option("strict", choices=("strict", "replace"), placeholder="MODE", field="errors"),
        "How to handle invalid bytes: 'strict' (default) fails the split, and 'replace'"
        " substitutes U+FFFD.",
    ]


class CountingOptions(DecodingOptions, total=False):
    """The options that `fab start-job` and `fab stream` share."""

    tokenizer: Annotated[
        Text,
        Option("whitespace", choices=("whitespace", "letters", "tweets-csv"), field="tokenizer"),
        "How to split text into words: whitespace (default), letters or tweets-csv.",
    ]
    column: Annotated[
        Text,
        Option("text", placeholder="NAME", field="column"),
        "Count only this column of CSV or TSV files, or this field of JSON Lines, such as text or"
        " meta.title. With --tokenizer tweets-csv, the default is text.",
    ]
    quoting: Annotated[
        Text,
        Option("standard", QUOTING_STYLES, placeholder="STYLE", field="quoting"),
        "How CSV and TSV files use quotes: 'standard' (default), 'pandas' to also accept quotes"
        " that may be stray, 'none' if quotes are ordinary text, 'backslash' if they are escaped"
        " with a backslash, 'spark' for Spark's CSV, or 'escaped' for TSV from PostgreSQL, MySQL or"
        " ClickHouse.",
    ]
    repair: Annotated[
        Text,
        Option("auto", choices=("auto", "manual"), placeholder="MODE", planning=True),
        "With 'auto' (default), replicas are repaired in the background. With 'manual', you"
        " have to reconcile them with `fab read-repair` or `fab merge-counters`.",
    ]


class JobOptions(CountingOptions, total=False):
    """The options of `fab start-job`."""

    split_size: Annotated[
        Number,
        Option("auto", placeholder="SIZE", planning=True),
        "Split size in bytes, such as 65536, 8MB (decimal) or 8MiB (default: auto).",
    ]
    local: Annotated[
        bool,
        Option(False, planning=True),
        "Count each host's local files. Use this when the hosts have different files.",
    ]
    no_speculation: Annotated[
        bool,
        Option(False, planning=True),
        "Do not let idle workers make a second attempt at slow splits.",
    ]
    write_quorum: Annotated[
        Number,
        Option(0, field="write_quorum"),
        "Number of replicas that must acknowledge a commit (default: from the inventory).",
    ]
    workers: Annotated[
        Number,
        Option(0, planning=True),
        "Number of workers, spread evenly across the hosts (default: all).",
    ]
    publish: Annotated[
        Number,
        Option(DEFAULT_PUBLISHED_WORDS, planning=True),
        "Number of top words to publish in the Redis sorted set, or 'all'. The default, 'auto',"
        " publishes 100,000 words.",
    ]
    commit: Annotated[
        Text,
        Option("delta", choices=COMMITS, placeholder="METHOD", field="commit"),
        "How workers commit their counts (default: delta). The alternatives 'fcall', 'pipeline' and"
        " 'per-word' are provided for comparison and only work with a single replica.",
    ]


class MapReduceOptions(DecodingOptions, total=False):
    """The options of `fab map-reduce` and `python -m wc.mapreduce`."""

    reader: Annotated[
        Text,
        Option(choices=("lines", "numbered-lines", "file", "chunk", "fields"), field="reader"),
        "Record type: lines, numbered-lines, file, chunk or fields (default: set by the app).",
    ]
    maps: Annotated[
        Number,
        Option(0, minimum=1, maximum=100_000, planning=True),
        "Approximate number of map tasks, up to 100,000 (default: one per 16 MiB of input). With"
        " --engine cluster, the default depends on the number of workers.",
    ]
    reduces: Annotated[
        Number,
        Option(1, minimum=1, maximum=9999, field="reduces"),
        "Number of reduce tasks, up to 9,999. Each writes one output file (default: 1).",
    ]
    skip_bad_records: Annotated[
        Number, Option(0, field="most_bad"), "Number of bad records that each map task may skip."
    ]
    folder: Annotated[
        File,
        Option(placeholder="PATH", planning=True),
        "Directory for intermediate files (default: next to the output).",
    ]
    address: Annotated[
        Text,
        Option(planning=True, engines="local"),
        "Address of the Dask scheduler, Spark master or Ray cluster (default: start one locally).",
    ]
    keep: Annotated[
        File,
        Option(placeholder="PATH", planning=True, engines="local"),
        "Save readable copies of the intermediate files in this directory.",
    ]
    name: Annotated[
        Text,
        Option(planning=True, engines="cluster"),
        "Job name (default: generated). Requires --engine cluster.",
    ]
    no_speculation: Annotated[
        bool,
        Option(False, planning=True, engines="cluster"),
        "Do not run backup copies of slow tasks. Requires --engine cluster.",
    ]
    task_timeout: Annotated[
        Duration,
        Option(600.0, minimum=0.1, placeholder="DURATION", field="seconds", engines="cluster"),
        "Time limit for each task (default: 10m). Requires --engine cluster.",
    ]


class OptionTable(dict[str, Option]):
    """The options that a TypedDict declares, by name.

    ``extra`` has the defaults of the options that are stored together, in `extra_options`.
    """

    def __init__(self, group: type) -> None:
        self.help: dict[str, str] = {}
        for name, annotation in group.__annotations__.items():
            option, help_text = annotation.__metadata__
            self[name] = option
            self.help[name] = help_text

        self.defaults: dict[str, Any] = {name: option.default for name, option in self.items()}
        self.extra = {name: option.default for name, option in self.items() if option.is_extra}

    def stored_fields(self, values: Mapping[str, Any]) -> dict[str, Any]:
        """Return the arguments for `JobSpec` or `Tasks` that store the values of the options.

        Extra options are only stored if the user has changed them, so adding an option does not
        affect existing jobs.
        """
        extra = {name: values[name] for name in self.extra if values[name] != self.extra[name]}
        fields = {option.field: values[name] for name, option in self.items() if option.field}
        return fields | {"extra_options": extra}


JOB_OPTIONS = OptionTable(JobOptions)
MAP_REDUCE_OPTIONS = OptionTable(MapReduceOptions)


class Reading(NamedTuple):
    """How to turn a file's bytes into words.

    - ``tokenizer``: a name from wc/text/tokenizers.py, such as "letters".
    - ``errors``: "strict" to reject invalid bytes, or "replace" to read them as U+FFFD.
    - ``encoding``: the codec for files without a byte order mark, or "" for UTF-8.
    - ``column``: the column or field to count, if the files are read as records.
    - ``by_field``: True to count only that field with a tokenizer other than tweets-csv.
    - ``quoting``: how CSV files use quotes (wc/text/csv_quoting.py).
    - ``odd_quotes``: True to accept odd quotes (wc/text/odd_quotes.py) with any ``quoting``.
    """

    tokenizer: str = "whitespace"
    errors: str = "strict"
    encoding: str = ""
    column: str = "text"
    by_field: bool = False
    quoting: str = "standard"
    odd_quotes: bool = False

    @property
    def is_csv(self) -> bool:
        return self.tokenizer == "tweets-csv"

    @property
    def has_records(self) -> bool:
        """True if the files are read as CSV or JSON Lines, rather than as plain text."""
        return self.by_field or self.is_csv
