"""Commands that read results, prove them, and bring replicas together."""

from typing import Annotated

from faultline.tasks.command import File, Files, Hosts, Job, Number, Several, Text, Value, command

Replicas = Annotated[Hosts, "ask these replicas: h3, or h1,h3 (default: the first that answers)"]
Each = Annotated[bool, "ask each replica, and show their counts side by side"]


class ResultCommands:
    """Results"""

    @command("faultline.control.commands.results.top", repair="repair_first")
    def top(
        self,
        *,
        job: Job = None,
        limit: Annotated[Number, "number of words; 0 for all (default: 10)"] = None,
        repair: Annotated[bool, "run read repair first"] = False,
        host: Replicas = None,
        each: Each = False,
    ) -> None:
        """Show the most frequent words, also of a running job.

        Example: fab top --limit 25
        """

    @command("faultline.control.commands.results.count")
    def count(
        self,
        *,
        words: Annotated[Several, Value("WORDS", " "), "the words, separated by spaces"] = None,
        word: Annotated[Files, "one literal word, possibly empty or with spaces; repeatable"] = (),
        job: Job = None,
        host: Replicas = None,
        each: Each = False,
    ) -> None:
        """Show the exact counts of given words.

        Also counts words that are not in the published sorted set. The words of a `letters` job
        are in lower case.

        Example: fab count --words 'the of'
        """

    @command("faultline.control.commands.stream.windows")
    def windows(
        self,
        *,
        job: Job = None,
        limit: Annotated[Number, "number of words of each window, up to 20 (default: 5)"] = None,
    ) -> None:
        """Show the most frequent words of each window of a stream.

        A file belongs to the window in which it was due. It is late if it was counted more than a
        second after the window's end.

        Example: fab windows --job clicks
        """

    @command("faultline.control.commands.results.verify")
    def verify(
        self,
        *,
        job: Job = None,
        limit: Annotated[Number, "number of differences to show (default: 10)"] = None,
        without: Annotated[
            Hosts, "permanently lost hosts to leave out: h2; other hosts recount their files"
        ] = None,
    ) -> None:
        """Recount all inputs serially, and compare every replica.

        Exit codes: 0 all counts are equal, 1 some differ, 2 not all could be compared.

        Example: fab verify --job books
        """

    @command("faultline.control.commands.results.read_repair", from_="sources", to="targets")
    def read_repair(
        self,
        *,
        job: Annotated[Text, "job name (default: all jobs)"] = None,
        from_: Annotated[Hosts, "copy from these replicas only: h1,h2"] = None,
        to: Annotated[Hosts, "copy to these replicas only: h3"] = None,
        check: Annotated[bool, "compare, copy nothing"] = False,
    ) -> None:
        """Compare the replicas, and copy what some of them lack.

        Exit code 1: the replicas still differ.

        Example: fab read-repair --from h1 --to h2,h3
        """

    @command(
        "faultline.control.commands.merge_counters.merge_counters", from_="sources", to="targets"
    )
    def merge_counters(
        self,
        *,
        from_: Annotated[Hosts, "merge what these replicas have: h1,h2"] = None,
        to: Annotated[Hosts, "into these replicas: h3"] = None,
        export: Annotated[Text, Value("HOST"), "write what this replica has to --file: h1"] = None,
        file: Annotated[File, "file that --export writes, on this machine"] = None,
        import_: Annotated[File, "file that --export wrote, to merge into --to"] = None,
        job: Annotated[Text, "job name (default: all jobs)"] = None,
    ) -> None:
        """Merge replicas' counts into others, directly or by a file.

        A merge only adds what is missing, so it can be repeated. docs/formats.md describes the
        file. Exit code 1: the replicas still differ, or one lacks what the file has.

        Example: fab merge-counters --export h1 --file state.sqlite
        """

    @command("faultline.control.commands.record_history.record_history")
    def record_history(
        self,
        file: Annotated[File, "file that History.save wrote; its name is that of the run"] = None,
    ) -> None:
        """Judge a history, and keep it as a run with the faults of its time.

        The exit code does not depend on the verdict; that of check does.

        Example: fab record-history kv.jsonl
        """

    @command("faultline.control.commands.runs.runs")
    def runs(
        self,
        *,
        delete: Annotated[Text, "remove the run of that name"] = None,
        yes: Annotated[bool, "do not ask"] = False,
    ) -> None:
        """List recorded runs, newest first.

        Example: fab runs --delete books-20261121-163542
        """

    @command("faultline.control.commands.runs.timeline")
    def timeline(
        self,
        *,
        run: Annotated[Text, "run name from fab runs (default: the latest)"] = None,
        job: Annotated[Text, "job whose latest run to draw, recorded now if it is missing"] = None,
        open: Annotated[bool, "show the page in a browser"] = False,
    ) -> None:
        """Draw a run second by second, as PNG and HTML.

        Example: fab timeline --job books
        """
