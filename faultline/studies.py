"""Commands that are made of other commands: experiments, chaos, grading and the dashboard."""

import secrets
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from faultline.tasks.command import Commands, command, no_cluster, own_process
from faultline.tasks.options import Duration, File, Names, Number, Text, Value, path_of
from provision.inventory import units
from provision.inventory.units import listed
from provision.reporting.result import Result
from wc.core.files import user_paths

if TYPE_CHECKING:
    from faultline.chaos.commands import Checked, Judgements
    from faultline.dashboard.commands import Served
    from faultline.experiments.commands import Plan, Questions, Report
    from faultline.grader.grades.printed import Grades

Quick = Annotated[bool, "little text and short runs"]
Runs = Annotated[Number, "number of runs of each arm (default: 3; with --quick: 1)"]
Order = Annotated[Number, "random seed for the order of the runs (default: 1)"]
Folder = Annotated[File, "output folder (default: report)"]


def _plan(folder: File, quick: bool, runs: Number, seed: Number) -> "Plan":
    from faultline.experiments.commands import Plan

    number = units.count(1, 1000).optional("--runs", runs, 1 if quick else 3)
    return Plan(Path(folder or ""), quick, number, units.count().option("--seed", seed))


class StudyCommands(Commands):
    """Chaos, labs and dashboard"""

    @no_cluster
    @command
    def experiments(self) -> "Result[Questions]":
        """List the questions of the labs that experiments answer.

        Example: fab experiments
        """
        from faultline.experiments.commands import experiments

        return experiments()

    @no_cluster
    @own_process
    @command
    def experiment(
        self,
        name: Annotated[Text, "experiment name from fab experiments, or your own FILE.py"] = None,
        *,
        quick: Quick = False,
        runs: Runs = None,
        seed: Order = 1,
        folder: Folder = "report",
    ) -> "Result[dict[str, Any]]":
        """Answer a question of the labs by running it.

        It runs on a cluster of its own. After an interruption the same command continues.

        Example: fab experiment skew --quick
        """
        from faultline.experiments.commands import experiment

        return experiment(name or "", _plan(folder, quick, runs, seed), self._listener)

    @no_cluster
    @own_process
    @command
    def report(
        self, *, quick: Quick = False, runs: Runs = None, seed: Order = 1, folder: Folder = "report"
    ) -> "Result[Report]":
        """Answer all questions of the labs on one page with pictures.

        It reuses what the folder already has.

        Example: fab report --quick
        """
        from faultline.experiments.commands import report

        return report(_plan(folder, quick, runs, seed), self._listener)

    @own_process
    @command
    def chaos(
        self,
        *,
        duration: Annotated[
            Duration, "duration of fault injection: 90 or 90s, 20m, 1h (default: 60 s)"
        ] = 60,
        seed: Annotated[Number, "random seed: the same seed repeats the same choices"] = None,
        workload: Annotated[
            Text,
            "workload: job (default), stream, map-reduce, mixed, slow-job; or none, while your own"
            " clients run (always with counting = false)",
        ] = None,
        faults: Annotated[
            Names, "fault types: kill-worker,partition,... or kill,pause,... (default: all)"
        ] = None,
        interval: Annotated[Duration, "mean seconds between two faults (default: 5)"] = 5,
        intensity: Annotated[Number, "number of faults that begin at once (default: 1)"] = 1,
        runs: Annotated[Number, "number of runs; the seed increases by 1 (default: 1)"] = 1,
        schedule: Annotated[File, "scenario file, or built-in scenario: lab1, ..."] = None,
        replay: Annotated[
            Text, Value, path_of("RUN"), "earlier chaos run to replay (name from fab runs)"
        ] = None,
        input: Annotated[
            File, Value("GLOB"), "files to count: a quoted glob (default: generated)"
        ] = None,
        no_shrink: Annotated[bool, "do not look for the smallest scenario that fails"] = False,
    ) -> "Result[Judgements]":
        """Inject random faults under load, and check every count.

        It also breaks your own programs, and checks that they are ready in the end.

        Example: fab chaos --duration 5m --seed 7 --faults kill-redis,partition
        """
        from faultline.chaos.commands import chaos

        return chaos(
            self._open(),
            self._listener,
            seconds=units.duration(1, 86400).option("--duration", duration),
            first=units.count().optional("--seed", seed, secrets.randbelow(10**6)),
            workload=workload,
            faults=listed(faults or None),
            interval=units.duration(0.1, 3600).option("--interval", interval),
            intensity=units.count(1, 8).option("--intensity", intensity),
            times=units.count(1, 1000).option("--runs", runs),
            schedule=path_of(schedule),
            replay=replay,
            inputs=path_of(input),
            no_shrink=no_shrink,
        )

    @command
    def check(
        self,
        *,
        run: Annotated[Text, "run of chaos or record-history (default: the latest)"] = None,
    ) -> "Result[Checked]":
        """Judge the history of a run again.

        Example: fab check --run chaos-1f3a-20261221-101500
        """
        from faultline.chaos.commands import check

        return check(self._open(reaches_hosts=False), run)

    @no_cluster
    @own_process
    @command
    def grade(
        self,
        folder: Annotated[
            File, "submission (folder with worker.py), or a folder or archive of submissions"
        ] = None,
        *,
        data: Annotated[
            File, Value("GLOB"), "files to count: a quoted glob (default: generated tweets)"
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
        requirements: Annotated[File, "packages for solutions (default: the course's)"] = None,
        python: Annotated[File, "Python for solutions, with its packages if it has redis"] = None,
        output: Annotated[File, "folder for grades and feedback (default: grades)"] = "grades",
        csv: Annotated[bool, "print CSV, one line per run"] = False,
    ) -> "Result[Grades]":
        """Grade lab solutions under faults, and explain what is wrong.

        Each solution runs unchanged in a sandbox, and its counts are compared with a serial count,
        and under faults with its own without them. After an interruption the same command
        continues.

        Example: fab grade submissions --lab 2 --points points.toml
        """
        from faultline.grader.command import faults_to_test, grade
        from faultline.grader.grades.settings import Settings

        settings = Settings(
            faults=faults_to_test(lab, faults),
            runs=units.count(1, 1000).option("--runs", runs),
            seed=units.count().option("--seed", seed),
            seconds=units.duration(1, 86400).option("--timeout", timeout),
            keep_client=keep_client,
            all_runs=all_runs,
            data=user_paths.pattern(str(data)) if data else "",
            python=path_of(python) or "",
            requirements=path_of(requirements) or "",
        )
        return grade(
            str(folder or ""), Path(output or ""), settings, self._listener, as_csv=csv,
            points=path_of(points), jobs=units.count(1, 100).optional("--jobs", jobs, None),
        )  # fmt: skip

    @own_process
    @command
    def dashboard(
        self,
        *,
        port: Annotated[Number, "port; 0 picks a free one (default: 8787)"] = 8787,
        token_file: Annotated[File, "file with the access token (default: random token)"] = None,
        open: Annotated[bool, "show the page in a browser"] = False,
    ) -> "Result[Served]":
        """Serve a web page that watches, breaks and heals the cluster.

        It also serves metrics for Prometheus.

        Example: fab dashboard --open
        """
        from faultline.dashboard.commands import dashboard

        number, file = units.count(0, 65535).option("--port", port), path_of(token_file)
        return dashboard(self._path, number, file, self._listener, open_page=open)
