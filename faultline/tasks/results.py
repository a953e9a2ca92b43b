"""Commands that read results, prove them, and bring replicas together."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from faultline.jobs import option_values as allowed
from faultline.tasks.command import Commands, command, own_process
from faultline.tasks.options import File, Hosts, Job, Number, Several, Text, Value
from provision.inventory.model import Host, Inventory
from provision.inventory.units import listed
from provision.named_inventory import named_host, named_hosts
from provision.reporting.exit_codes import UsageError
from provision.reporting.result import Result

if TYPE_CHECKING:
    from faultline.counts.comparison import Verdict
    from faultline.counts.words import Counts
    from faultline.jobs.run_stream import Windows
    from faultline.observe.runs import Runs, Timeline
    from faultline.replicas.merge_counters import Transfer
    from faultline.replicas.read_repair import Repair
    from faultline.runs.record_history import Recorded

Replicas = Annotated[Hosts, "ask these replicas: h3, or h1,h3 (default: the first that answers)"]
Each = Annotated[bool, "ask each replica, and show their counts side by side"]


def _replicas(inventory: Inventory, option: str, given: Several) -> list[str]:
    """Return the names of the replicas that an option names; [] without it."""
    hosts = [] if given is None else named_hosts(inventory, option, given, inventory.replicas)
    return [host.name for host in hosts]


def _to_ask(inventory: Inventory, host: Several, each: bool) -> tuple[list[Host], bool]:
    """Return the replicas of --host or --each, and whether each of them is asked."""
    if host is not None and each:
        raise UsageError("--host and --each cannot be used together.")
    hosts = named_hosts(inventory, "--host", host, inventory.replicas)
    return hosts, each or (host is not None and len(hosts) > 1)


def _in_utf8(word: str) -> str:
    try:  # in an ASCII locale Python leaves other bytes undecoded
        return word.encode(errors="surrogateescape").decode()
    except UnicodeError:
        raise UsageError(f"--words must be valid UTF-8, got {word!r}.") from None


class ResultCommands(Commands):
    """Results"""

    @command
    def top(
        self,
        *,
        job: Job = None,
        limit: Annotated[Number, "number of words; 0 for all (default: 10)"] = None,
        repair: Annotated[bool, "run read repair first"] = False,
        host: Replicas = None,
        each: Each = False,
    ) -> "Result[Counts]":
        """Show the most frequent words, also of a running job.

        Example: fab top --limit 25
        """
        from faultline.counts.words import top

        inventory = self._open_counting()
        rows = allowed.ROWS.optional("--limit", limit, inventory.job.top)
        hosts, each = _to_ask(inventory, host, each)
        return top(inventory, job or "", rows, hosts, each=each, repair=repair)

    @command
    def count(
        self,
        *,
        words: Annotated[
            Several, Value("WORDS", several=True), "the words, separated by spaces"
        ] = None,
        word: Annotated[
            Several,
            Value(several=True),
            "one literal word, possibly empty or with spaces; repeatable",
        ] = (),
        job: Job = None,
        host: Replicas = None,
        each: Each = False,
    ) -> "Result[Counts]":
        """Show the exact counts of given words.

        Also counts words that are not in the published sorted set. The words of a `letters` job
        are in lower case.

        Example: fab count --words 'the of'
        """
        from faultline.counts.words import count

        inventory = self._open_counting()
        hosts, each = _to_ask(inventory, host, each)
        requested = [
            *(words.split() if isinstance(words, str) else words or ()),
            *listed(word, None),
        ]
        if not requested:
            raise UsageError("--words is missing. List the words to count, as in --words 'the of'.")
        return count(inventory, job or "", [*map(_in_utf8, requested)], hosts, each=each)

    @command
    def windows(
        self,
        *,
        job: Job = None,
        limit: Annotated[Number, "number of words of each window, up to 20 (default: 5)"] = None,
    ) -> "Result[Windows]":
        """Show the most frequent words of each window of a stream.

        A file belongs to the window in which it was due. It is late if it was counted more than a
        second after the window's end.

        Example: fab windows --job clicks
        """
        from faultline.jobs.run_stream import windows

        return windows(self._open(), job or "", allowed.WORDS.optional("--limit", limit, 5))

    @command
    def verify(
        self,
        *,
        job: Job = None,
        limit: Annotated[Number, "number of differences to show (default: 10)"] = None,
        without: Annotated[
            Hosts, "permanently lost hosts to leave out: h2; other hosts recount their files"
        ] = None,
    ) -> "Result[Verdict]":
        """Recount all inputs, and compare every replica.

        Exit codes: 0 all counts are equal, 1 some differ, 2 not all could be compared.

        Example: fab verify --job books
        """
        from faultline.counts.verify import verify

        inventory = self._open_counting()
        lost = _replicas(inventory, "--without", without or None)
        if len(lost) == len(inventory.replicas):
            raise UsageError("--without must leave at least one replica to compare.")
        shown = allowed.ROWS.optional("--limit", limit, 10)
        return verify(inventory, job or "", shown, lost, self._listener)

    @command
    def read_repair(
        self,
        *,
        job: Annotated[Text, "job name (default: all jobs)"] = None,
        from_: Annotated[Hosts, "copy from these replicas only: h1,h2"] = None,
        to: Annotated[Hosts, "copy to these replicas only: h3"] = None,
        check: Annotated[bool, "compare, copy nothing"] = False,
    ) -> "Result[Repair]":
        """Compare the replicas, and copy what some of them lack.

        Exit code 1: the replicas still differ.

        Example: fab read-repair --from h1 --to h2,h3
        """
        from faultline.replicas.read_repair import read_repair

        inventory = self._open_counting()
        sources = _replicas(inventory, "--from", from_ or None)
        targets = _replicas(inventory, "--to", to or None)
        return read_repair(inventory, job or "", sources, targets, self._listener, check=check)

    @command
    def merge_counters(
        self,
        *,
        from_: Annotated[Hosts, "merge what these replicas have: h1,h2"] = None,
        to: Annotated[Hosts, "into these replicas: h3"] = None,
        export: Annotated[Text, Value("HOST"), "write what this replica has to --file: h1"] = None,
        file: Annotated[File, "file that --export writes, on this machine"] = None,
        import_: Annotated[File, "file that --export wrote, to merge into --to"] = None,
        job: Annotated[Text, "job name (default: all jobs)"] = None,
    ) -> "Result[Repair | Transfer]":
        """Merge replicas' counts into others, directly or by a file.

        A merge only adds what is missing, so it can be repeated. docs/formats.md describes the
        file. Exit code 1: the replicas still differ, or one lacks what the file has.

        Example: fab merge-counters --export h1 --file state.sqlite
        """
        from faultline.replicas import merge_counters

        inventory = self._open_counting()
        given = {
            "--from": from_,
            "--to": to,
            "--export": export,
            "--file": file,
            "--import": import_,
        }
        used = {option for option, value in given.items() if value is not None}
        targets = _replicas(inventory, "--to", to)
        if used == {"--from", "--to"}:
            return merge_counters.merge(
                inventory, job or "", _replicas(inventory, "--from", from_), targets
            )
        if used == {"--export", "--file"}:
            source = named_host(inventory, "--export", export, inventory.replicas)
            return merge_counters.export(inventory, job or "", source.name, Path(file or ""))
        if used == {"--import", "--to"}:
            return merge_counters.merge_file(
                inventory, job or "", Path(import_ or ""), targets, self._listener
            )
        raise UsageError(
            "Expected `--from HOSTS --to HOSTS`, `--export HOST --file FILE` or"
            f" `--import FILE --to HOSTS`, got {', '.join(sorted(used)) or 'no options'}."
        )

    @command
    def record_history(
        self,
        file: Annotated[File, "file that History.save wrote; its name is that of the run"] = None,
        *,
        logs: Annotated[File, "folder whose files *.log the run keeps too"] = None,
    ) -> "Result[Recorded]":
        """Judge a history, and keep it as a run with the faults of its time.

        The exit code does not depend on the verdict; that of check does.

        Example: fab record-history kv.jsonl
        """
        from faultline.runs.record_history import record_history

        inventory = self._open()
        if not file:
            raise UsageError("FILE is missing. Specify a file written by History.save().")
        return record_history(inventory, Path(file), self._listener, Path(logs) if logs else None)

    @command
    def runs(
        self,
        *,
        delete: Annotated[Text, "remove the run of that name"] = None,
        yes: Annotated[bool, "do not ask"] = False,
    ) -> "Result[Runs]":
        """List recorded runs, newest first.

        Example: fab runs --delete books-20261121-163542
        """
        from faultline.observe import runs

        inventory = self._open(reaches_hosts=False)
        return (
            runs.remove(inventory, delete, self._listener, yes=yes)
            if delete
            else runs.runs(inventory)
        )

    @own_process
    @command
    def timeline(
        self,
        *,
        run: Annotated[Text, "run name from fab runs (default: the latest)"] = None,
        job: Annotated[Text, "job whose latest run to draw, recorded now if it is missing"] = None,
        open: Annotated[bool, "show the page in a browser"] = False,
    ) -> "Result[Timeline]":
        """Draw a run second by second, as PNG and HTML.

        Example: fab timeline --job books
        """
        from faultline.observe.runs import timeline

        if run and job:
            raise UsageError("--run and --job cannot be used together.")
        return timeline(self._open(reaches_hosts=bool(job)), run, job, self._listener, show=open)
