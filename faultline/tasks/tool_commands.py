"""Commands built on top of other commands: experiments, chaos, grading and the dashboard.

These tools run the basic commands themselves, so no other module in this package imports this one.
"""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from faultline.tasks.command import Commands, command, no_cluster, own_process
from faultline.tasks.option_types import Duration, File, Names, Number, Text, Value, path_of
from faultline_common.files import user_paths
from faultline_common.reporting.result import Result
from provision.inventory import units

if TYPE_CHECKING:
    from faultline.chaos.chaos_commands import Checked, Judgements
    from faultline.dashboard.dashboard_server import Served
    from faultline.experiments.experiment_commands import Questions, Report
    from faultline.experiments.experiment_runner import Plan
    from faultline.grader.grades.terminal_output import Grades

Quick = Annotated[bool, "Use smaller inputs and shorter runs."]
Runs = Annotated[Number, "Number of runs per configuration (default: 3, or 1 with --quick)."]
Order = Annotated[Number, "Random seed for the order of the runs (default: 1)."]
Folder = Annotated[File, "Output directory (default: report)."]


def _plan(folder: File, quick: bool, runs: Number, seed: Number) -> "Plan":
    from faultline.experiments.experiment_runner import Plan

    number = units.count(1, 1000).optional("--runs", runs, 1 if quick else 3)
    order = units.count().optional("--seed", seed, 1)
    return Plan(Path(folder or ""), quick, number, order, runs is not None, seed is not None)


class ToolCommands(Commands):
    """Chaos, labs and dashboard"""

    @no_cluster
    @command
    def experiments(self) -> "Result[Questions]":
        """List the experiments and the lab questions they answer.

        Example: fab experiments
        """
        from faultline.experiments.experiment_commands import experiments

        return experiments()

    @no_cluster
    @own_process
    @command
    def experiment(
        self,
        name: Annotated[
            Text, "Experiment name as listed by `fab experiments`, or the path to a Python file."
        ] = None,
        *,
        quick: Quick = False,
        runs: Runs = None,
        seed: Order = None,
        folder: Folder = "report",
    ) -> "Result[dict[str, Any]]":
        """Run an experiment that answers a lab question.

        The experiment runs on a temporary cluster. If it is interrupted, run the same command again
        to resume.

        Example: fab experiment skew --quick
        """
        from faultline.experiments.experiment_commands import experiment

        return experiment(name or "", _plan(folder, quick, runs, seed), self._listener)

    @no_cluster
    @own_process
    @command
    def report(
        self,
        *,
        quick: Quick = False,
        runs: Runs = None,
        seed: Order = None,
        folder: Folder = "report",
        lab: Annotated[Number, "Run and report only the experiments of this lab (0 to 5)."] = None,
    ) -> "Result[Report]":
        """Run all experiments and write a report with charts.

        Results that are already in the output directory are reused, unless you ask for more --runs
        or another --seed.

        Example: fab report --quick
        """
        from faultline.experiments.experiment_commands import report

        number = units.count(0, 5).optional("--lab", lab, None)
        return report(_plan(folder, quick, runs, seed), self._listener, number)

    @own_process
    @command
    def chaos(
        self,
        *,
        duration: Annotated[
            Duration, "How long to inject faults, such as 90s, 20m or 1h (default: 60s)."
        ] = None,
        seed: Annotated[Number, "Random seed, for reproducible runs."] = None,
        workload: Annotated[
            Text,
            "Workload to run: job (default), stream, map-reduce, mixed, slow-job or none. Use"
            " 'none' if your own clients provide the load. No workload runs if the inventory sets"
            " counting = false.",
        ] = None,
        faults: Annotated[
            Names,
            "Fault types to inject, such as kill-worker,partition or kill,pause (default: all"
            " except delay, loss and reset).",
        ] = None,
        interval: Annotated[Duration, "Average time between faults (default: 5s)."] = None,
        intensity: Annotated[Number, "Number of faults to inject at a time (default: 1)."] = None,
        runs: Annotated[Number, "Number of runs, with consecutive seeds (default: 1)."] = 1,
        schedule: Annotated[File, "A scenario file, or a built-in scenario such as lab1."] = None,
        replay: Annotated[
            File, Value("RUN"), "Replay the chaos run with this name or path."
        ] = None,
        input: Annotated[
            File, Value("GLOB"), "Files to count, as a quoted glob (default: generated text)."
        ] = None,
        no_shrink: Annotated[bool, "Do not search for the smallest failing scenario."] = False,
    ) -> "Result[Judgements]":
        """Inject random faults under load and verify every count.

        If the cluster runs your own programs, this also injects faults into them and checks that
        they are ready again afterwards. To check their data too, call chaos(clients=...) in a
        pytest test.

        Example: fab chaos --duration 5m --seed 7 --faults kill-redis,partition
        """
        from faultline.chaos.chaos_commands import chaos
        from faultline.chaos.chaos_options import ChaosOptions

        if schedule or replay:
            reason = "because the scenario determines the faults"
            self._warn_ignored(reason, seed=seed, interval=interval, intensity=intensity)
        inventory = self._open()
        options = ChaosOptions.parse(
            duration=duration, seed=seed, faults=faults, interval=interval, intensity=intensity,
            runs=runs, schedule=schedule, replay=replay, no_shrink=no_shrink,
        )  # fmt: skip
        return chaos(inventory, self._listener, options, workload=workload, inputs=path_of(input))

    @command
    def check(
        self,
        *,
        run: Annotated[
            File, Value("RUN"), "Name or path of a chaos run or history (default: the latest)."
        ] = None,
    ) -> "Result[Checked]":
        """Recheck the history of a recorded run.

        Example: fab check --run chaos-1f3a-20261221-101500
        """
        from faultline.chaos.chaos_commands import check

        return check(lambda: self._open(reaches_hosts=False), path_of(run))

    @no_cluster
    @own_process
    @command
    def grade(
        self,
        folder: Annotated[
            File,
            "One submission (a directory containing worker.py), or a directory or archive of"
            " submissions.",
        ] = None,
        *,
        data: Annotated[
            File, Value("GLOB"), "Files to count, as a quoted glob (default: generated tweets)."
        ] = None,
        runs: Annotated[
            Number, "Number of runs per fault (default: 10, or 3 for lab 5). A search runs once."
        ] = None,
        all_runs: Annotated[bool, "Finish all runs for a fault, even if one fails."] = False,
        lab: Annotated[Number, "Test the requirements of lab 1, 2, 3, 4 or 5."] = None,
        faults: Annotated[
            Names, "Faults to test (default: none,crash,slow,redis). See docs/how-to/labs.md."
        ] = None,
        points: Annotated[
            File, "TOML file that assigns points to each fault, such as crash = 5."
        ] = None,
        timeout: Annotated[Duration, "Time limit for each run (default: 300s)."] = 300,
        seed: Annotated[Number, "Random seed for the first run (default: 1)."] = 1,
        jobs: Annotated[Number, "Number of parallel runs (default: one per core)."] = None,
        keep_client: Annotated[
            bool, "Use the submission's client.py instead of the built-in client."
        ] = False,
        requirements: Annotated[
            File, "Requirements file for submissions (default: the course's packages)."
        ] = None,
        python: Annotated[
            File,
            "Python interpreter for running submissions. If it has redis-py installed, submissions"
            " also use that interpreter's packages.",
        ] = None,
        output: Annotated[File, "Directory for grades and feedback (default: grades)."] = "grades",
        csv: Annotated[bool, "Print CSV, with one line per run."] = False,
        trusted: Annotated[
            bool, "Grade several submissions without root, although the sandbox is then weaker."
        ] = False,
        schedules: Annotated[
            Number, "Number of random schedules for the search test to try (default: 400)."
        ] = None,
        replay: Annotated[Text, "Run only this schedule, which the search test printed."] = None,
    ) -> "Result[Grades]":
        """Grade lab solutions under faults and explain any failures.

        Each solution runs unmodified in a sandbox, and its counts are compared with a reference
        count. If they differ under a fault, the solution also runs without faults, so that a
        tokenizing mistake does not fail every test. If grading is interrupted, run the same command
        again to resume.

        Example: fab grade submissions --lab 2 --points points.toml
        """
        from faultline.grader import grade_command
        from faultline.grader.grades.grade_store import Settings
        from faultline.grader.sandbox.sandbox_messages import SCHEDULES, SEARCH

        if not self._listener.is_person:
            self._warn_ignored("with --json", csv=csv)
        if SEARCH not in (tested := grade_command.faults_to_test(lab, faults)):
            self._warn_ignored("without the search test", schedules=schedules)
        settings = Settings(
            faults=tested,
            runs=units.count(1, 1000).optional("--runs", runs, grade_command.default_runs(tested)),
            seed=units.count().option("--seed", seed),
            seconds=units.duration(1, 86400).option("--timeout", timeout),
            keep_client=keep_client,
            all_runs=all_runs,
            data=user_paths.pattern(str(data)) if data else "",
            python=path_of(python) or "",
            requirements=path_of(requirements) or "",
            schedules=units.count(0, 10**7).optional("--schedules", schedules, SCHEDULES),
            replay=grade_command.schedule_to_replay(replay, tested),
        )
        return grade_command.grade(
            str(folder or ""), Path(output or ""), settings, self._listener, as_csv=csv,
            points=path_of(points), jobs=units.count(1, 100).optional("--jobs", jobs, None),
            trusted=trusted,
        )  # fmt: skip

    @own_process
    @command
    def dashboard(
        self,
        *,
        port: Annotated[
            Number, "Port to listen on, or 0 for any free port (default: 8787)."
        ] = 8787,
        token_file: Annotated[
            File, "Read the access token from this file instead of generating one."
        ] = None,
        open: Annotated[bool, "Open the page in a browser."] = False,
    ) -> "Result[Served]":
        """Monitor, break and heal the cluster from a browser.

        The dashboard also serves Prometheus metrics.

        Example: fab dashboard --open
        """
        from faultline.dashboard.dashboard_server import dashboard

        number, file = units.count(0, 65535).option("--port", port), path_of(token_file)
        return dashboard(self._path, number, file, self._listener, open_page=open)
