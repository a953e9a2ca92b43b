"""Commands that read results, verify them and reconcile replicas."""

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from faultline.cluster.commands.built_in_word_count import word_count_of
from faultline.cluster.commands.command import Commands
from faultline.cluster.commands.decorators import asks_every_host, command, own_process
from faultline.cluster.commands.option_types import (
    File,
    Hosts,
    Job,
    ModelName,
    Number,
    Several,
    Text,
    Value,
)
from faultline.cluster.commands.replica_options import replica_names, replicas_to_query
from faultline.cluster.jobs.options import option_values
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Result
from provision.clusters.named_inventory import named_host
from provision.inventory.units import listed

if TYPE_CHECKING:
    from faultline.cluster.counts.verify import Verification
    from faultline.cluster.counts.words import Counts
    from faultline.cluster.jobs.stream_windows import Windows
    from faultline.cluster.observe.run_commands import Runs, Timeline
    from faultline.cluster.replicas.merge_counters import MergeResult
    from faultline.cluster.replicas.repair_report import Repair
    from faultline.cluster.runs.record_history import RecordedHistory

#: How many words the hosts keep for each window of a stream.
WINDOW_WORDS = 20

Replicas = Annotated[Hosts, "Replicas to query, such as h1,h3 (default: the first that responds)."]
Each = Annotated[bool, "Query every replica and show the counts side by side."]


class ResultCommands(Commands):
    """Results"""

    @asks_every_host
    @command
    def top(
        self,
        *,
        job: Job = None,
        limit: Annotated[Number, "Number of words to show, or 0 for all (default: 10)."] = None,
        repair: Annotated[bool, "Run read repair first."] = False,
        host: Replicas = None,
        each: Each = False,
        output: Annotated[
            File, "Write the words to a .tsv, .csv or .jsonl file, or '-' for TSV on stdout."
        ] = None,
    ) -> "Result[Counts]":
        """Show the most frequent words, even while a job is running.

        With --output, all words are written unless you pass --limit, and the exit code is 1 if the
        job is not complete. TSV and JSON Lines preserve every word exactly. CSV is for
        spreadsheets.

        Example: fab top --limit 25
        """
        return word_count_of(self).top(
            job=job, limit=limit, repair=repair, host=host, each=each, output=output
        )

    @asks_every_host
    @command
    def count(
        self,
        *,
        words: Annotated[
            Several, Value("WORDS", several=True), "Words to look up, separated by spaces."
        ] = None,
        word: Annotated[
            Several,
            Value(several=True),
            "An exact string to look up, even if empty or with spaces. Can be repeated.",
        ] = (),
        job: Job = None,
        host: Replicas = None,
        each: Each = False,
    ) -> "Result[Counts]":
        """Show the exact counts of specific words.

        You can look up any word, however rare. If the job uses the `letters` tokenizer, its words
        are stored in lowercase.

        Example: fab count --words 'the of'
        """
        from faultline.cluster.counts.words import count

        inventory = self._open_counting()
        replicas, side_by_side = replicas_to_query(inventory, host, each)
        requested_words = _requested_words(words, exact_words=word)
        return count(inventory, job or "", requested_words, replicas, each=side_by_side)

    @command
    def windows(
        self,
        *,
        job: Job = None,
        limit: Annotated[Number, "Number of words per window, up to 20 (default: 5)."] = None,
    ) -> "Result[Windows]":
        """Show the most frequent words in each window of a stream.

        Files are assigned to windows by their scheduled send time. A file is considered late if it
        was counted more than a second after its window closed.

        Example: fab windows --job clicks
        """
        from faultline.cluster.jobs.stream_windows import windows

        word_limit = option_values.WORDS.optional("--limit", limit, default=5)
        asks_for_all = word_limit >= option_values.ALL_WORDS
        if word_limit > WINDOW_WORDS and not asks_for_all:
            self._warn_ignored(f"beyond the {WINDOW_WORDS} words that a window keeps", limit=limit)

        return windows(self._open(), job or "", word_limit)

    @asks_every_host
    @command
    def verify(
        self,
        *,
        job: Job = None,
        limit: Annotated[Number, "Number of differences to show (default: 10)."] = None,
        without: Annotated[
            Hosts,
            "Hosts to skip because they are permanently lost. Their files are recounted by the"
            " remaining hosts.",
        ] = None,
        output: Annotated[
            File, "Check the output directory or URL of `fab start-job --engine` instead of a job."
        ] = None,
    ) -> "Result[Verification]":
        """Recount the input and compare the result with every replica.

        Exits with code 0 if all counts match, 1 if any differ, or 2 if some could not be compared.

        Example: fab verify --job books
        """
        return word_count_of(self).verify(job=job, limit=limit, without=without, output=output)

    @asks_every_host
    @command
    def read_repair(
        self,
        *,
        job: Annotated[Text, "Job name (default: all jobs)."] = None,
        from_: Annotated[Hosts, "Copy only from these replicas, such as h1,h2."] = None,
        to: Annotated[Hosts, "Copy only to these replicas, such as h3."] = None,
        check: Annotated[bool, "Compare the replicas without copying anything."] = False,
    ) -> "Result[Repair]":
        """Compare the replicas and copy missing splits between them.

        Exits with code 1 if the replicas still differ.

        Example: fab read-repair --from h1 --to h2,h3
        """
        return word_count_of(self).read_repair(job=job, from_=from_, to=to, check=check)

    @command
    def merge_counters(
        self,
        *,
        from_: Annotated[Hosts, "Replicas to merge from, such as h1,h2."] = None,
        to: Annotated[Hosts, "Replicas to merge into, such as h3."] = None,
        export: Annotated[Text, Value("HOST"), "Export this replica's state to --file."] = None,
        file: Annotated[File, "Local file for --export to write."] = None,
        import_: Annotated[
            File, "Merge this exported file into the replicas given by --to."
        ] = None,
        job: Annotated[Text, "Job name (default: all jobs)."] = None,
    ) -> "Result[Repair | MergeResult]":
        """Merge counts between replicas, directly or through a file.

        A merge only adds missing data, so it is safe to repeat. See docs/how-to/backups.md for
        how to back up and restore a cluster.

        Exits with code 1 if the replicas still differ, or if a replica is still missing data from
        the file. So does an export that has only part of a job's counts, although it writes the
        file.

        Example: fab merge-counters --export h1 --file state.sqlite
        """
        from faultline.cluster.replicas import merge_counters

        inventory = self._open_counting()
        job_name = job or ""
        targets = replica_names(inventory, "--to", to)

        values = {
            "--from": from_,
            "--to": to,
            "--export": export,
            "--file": file,
            "--import": import_,
        }
        flags = {flag for flag, value in values.items() if value is not None}

        if flags == {"--from", "--to"}:
            sources = replica_names(inventory, "--from", from_)
            return merge_counters.merge(inventory, job_name, sources, targets)

        if flags == {"--export", "--file"}:
            source = named_host(inventory, "--export", export, inventory.replicas)
            return merge_counters.export(inventory, job_name, source.name, Path(file or ""))

        if flags == {"--import", "--to"}:
            backup = Path(import_ or "")
            return merge_counters.merge_file(inventory, job_name, backup, targets, self._listener)

        received = ", ".join(sorted(flags)) or "no options"
        raise UsageError(
            "Expected `--from HOSTS --to HOSTS`, `--export HOST --file FILE` or"
            f" `--import FILE --to HOSTS`, got {received}."
        )

    @command
    def record_history(
        self,
        file: Annotated[
            File, "A file written by History.save(). The run is named after this file."
        ] = None,
        *,
        logs: Annotated[File, "Also save the *.log files from this directory."] = None,
        model: ModelName = None,
    ) -> "Result[RecordedHistory]":
        """Check a history and save it as a run, along with its faults.

        This command succeeds even if the history is invalid. To get an exit code that reflects the
        verdict, run `fab check` afterwards.

        Example: fab record-history kv.jsonl
        """
        from faultline.cluster.runs.record_history import record_history

        inventory = self._open()
        if not file:
            raise UsageError("FILE is missing. Specify a file written by History.save().")

        log_folder = Path(logs) if logs else None
        return record_history(inventory, Path(file), self._listener, log_folder, model)

    @command
    def runs(
        self,
        *,
        delete: Annotated[File, Value("RUN"), "Delete the run with this name or path."] = None,
        yes: Annotated[bool, "Do not ask for confirmation."] = False,
    ) -> "Result[Runs]":
        """List recorded runs, newest first.

        Example: fab runs --delete books-20261121-163542
        """
        from faultline.cluster.observe import run_commands
        from faultline.cluster.runs.run_folders import find_run

        open_inventory = partial(self._open, reaches_hosts=False)
        if delete:
            run = find_run(str(delete), open_inventory)
            return run_commands.remove(run, self._listener, yes=yes)
        return run_commands.runs(open_inventory())

    @own_process
    @command
    def timeline(
        self,
        *,
        run: Annotated[
            File, Value("RUN"), "A run's path, or its name in `fab runs` (default: the latest)."
        ] = None,
        job: Annotated[Text, "Plot this job's latest run, recording it first if necessary."] = None,
        open: Annotated[bool, "Open the page in a browser."] = False,
        all: Annotated[bool, "Also plot input rates, backlog, memory and other details."] = False,
    ) -> "Result[Timeline]":
        """Plot a run's timeline as PNG and HTML.

        Example: fab timeline --job books
        """
        if run and job:
            raise UsageError("--run and --job cannot be used together.")

        return word_count_of(self).timeline(run=run, job=job, show=open, everything=all)


def _requested_words(words: Several, exact_words: Several) -> list[str]:
    """Combine --words, which is split at whitespace, with the exact strings from --word."""
    requested = words.split() if isinstance(words, str) else list(words or ())
    requested += listed(exact_words, separator=None)
    if not requested:
        raise UsageError("--words is missing. List the words to count, as in --words 'the of'.")

    return [_decode_as_utf8(word) for word in requested]


def _decode_as_utf8(word: str) -> str:
    """Decode the non-ASCII bytes that Python leaves undecoded in an ASCII locale."""
    try:
        return word.encode(errors="surrogateescape").decode()
    except UnicodeError:
        raise UsageError(f"--words must be valid UTF-8, got {word!r}.") from None
