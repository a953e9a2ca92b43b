"""Commands that run many times, and judge: experiments, chaos, and students' solutions."""

from typing import Annotated

from faultline.tasks.command import Duration, File, Names, Number, Text, Value, command

Quick = Annotated[bool, "little text and short runs"]
Runs = Annotated[Number, "number of runs of each arm (default: 3; with --quick: 1)"]
Order = Annotated[Number, "random seed for the order of the runs (default: 1)"]
Folder = Annotated[File, "output folder (default: report)"]


class StudyCommands:
    """Chaos and labs"""

    @command("faultline.experiments.commands.experiments", cluster=False)
    def experiments(self) -> None:
        """List the questions of the labs that experiments answer.

        Example: fab experiments
        """

    @command("faultline.experiments.commands.experiment", cluster=False)
    def experiment(
        self,
        name: Annotated[Text, "experiment name from fab experiments, or your own FILE.py"] = None,
        *,
        quick: Quick = False,
        runs: Runs = None,
        seed: Order = 1,
        folder: Folder = "report",
    ) -> None:
        """Answer a question of the labs by running it.

        It runs on a cluster of its own. After an interruption the same command continues.

        Example: fab experiment skew --quick
        """

    @command("faultline.experiments.commands.report", cluster=False)
    def report(
        self, *, quick: Quick = False, runs: Runs = None, seed: Order = 1, folder: Folder = "report"
    ) -> None:
        """Answer all questions of the labs on one page with pictures.

        It reuses what the folder already has.

        Example: fab report --quick
        """

    @command("faultline.chaos.commands.chaos", duration="length", input="inputs")
    def chaos(
        self,
        *,
        duration: Annotated[
            Duration, "duration of fault injection: 90 or 90s, 20m, 1h (default: 60 s)"
        ] = 60,
        seed: Annotated[Number, "random seed: the same seed repeats the same choices"] = None,
        workload: Annotated[
            Text,
            "workload: job (default), stream, map-reduce; or none, while your own clients run"
            " (always with counting = false)",
        ] = None,
        faults: Annotated[
            Names, "fault types: kill-worker,partition,... or kill,pause,... (default: all)"
        ] = None,
        interval: Annotated[Duration, "mean seconds between two faults (default: 5)"] = 5,
        intensity: Annotated[Number, "number of faults that begin at once (default: 1)"] = 1,
        runs: Annotated[Number, "number of runs; the seed increases by 1 (default: 1)"] = 1,
        schedule: Annotated[File, "scenario file, or built-in scenario: lab1, ..."] = None,
        replay: Annotated[
            Text, Value("RUN"), "earlier chaos run to replay (name from fab runs)"
        ] = None,
        input: Annotated[
            File, Value("GLOB"), "files to count: a quoted glob (default: generated)"
        ] = None,
        no_shrink: Annotated[bool, "do not look for the smallest scenario that fails"] = False,
    ) -> None:
        """Inject random faults under load, and check every count.

        It also breaks your own programs, and checks that they are ready in the end.

        Example: fab chaos --duration 5m --seed 7 --faults kill-redis,partition
        """

    @command("faultline.chaos.commands.check", run="name")
    def check(
        self,
        *,
        run: Annotated[Text, "run of chaos or record-history (default: the latest)"] = None,
    ) -> None:
        """Judge the history of a run again.

        Example: fab check --run chaos-1f3a-20261221-101500
        """

    @command("faultline.grader.command.grade_submissions", cluster=False, csv="as_csv")
    def grade(
        self,
        folder: Annotated[
            File, "submission (folder with worker.py), or a folder or archive of submissions"
        ] = None,
        *,
        data: Annotated[
            Text, Value("GLOB"), "files to count: a quoted glob (default: generated tweets)"
        ] = None,
        runs: Annotated[Number, "number of runs under each fault (default: 10)"] = 10,
        all_runs: Annotated[bool, "continue with the runs under a fault after a failure"] = False,
        lab: Annotated[Number, "test what this lab asks for: 1, 2, 3 or 4"] = None,
        faults: Annotated[Names, "faults to test (default: none,crash,slow,redis)"] = None,
        points: Annotated[File, "TOML file with points for faults, such as: crash = 5"] = None,
        timeout: Annotated[Duration, "time limit of a run (default: 300 s)"] = 300,
        seed: Annotated[Number, "random seed of the first run (default: 1)"] = 1,
        jobs: Annotated[Number, "number of runs at a time (default: one for each core)"] = None,
        keep_client: Annotated[bool, "run the submission's own client.py, not ours"] = False,
        output: Annotated[File, "folder for grades and feedback (default: grades)"] = "grades",
        csv: Annotated[bool, "print CSV, one line per run"] = False,
    ) -> None:
        """Grade lab solutions under faults, and explain what is wrong.

        Each solution runs unchanged in a sandbox, and all its counts are compared with a serial
        count. After an interruption the same command continues.

        Example: fab grade submissions --lab 2 --points points.toml
        """
