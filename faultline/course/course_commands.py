"""The commands of the course: `experiments`, `experiment`, `report` and `grade`."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from faultline.cluster.commands.command import Commands
from faultline.cluster.commands.decorators import command, no_cluster, own_process
from faultline.cluster.commands.option_types import (
    Duration,
    File,
    Names,
    Number,
    Text,
    Value,
    path_of,
)
from faultline.cluster.commands.word_count_protocol import WordCount
from faultline_common.files import user_paths
from faultline_common.reporting.result import Listener, Result
from provision.inventory import units
from provision.inventory.schema import Inventory

if TYPE_CHECKING:
    from faultline.course.experiments.experiment_runner import Plan
    from faultline.course.experiments.run_and_report import ExperimentList, Report
    from faultline.course.grader.grades.terminal_output import Grades

Quick = Annotated[bool, "Use smaller inputs and shorter runs."]
Runs = Annotated[Number, "Number of runs per configuration (default: 3, or 1 with --quick)."]
OrderSeed = Annotated[Number, "Random seed for the order of the runs (default: 1)."]
Folder = Annotated[File, "Output directory (default: report)."]


def open_solution(inventory: Inventory, listener: Listener) -> WordCount:
    """Return the student's solution that the inventory names, for the cluster's commands to use."""
    from faultline.course.solution.solution_word_count import SolutionWordCount

    return SolutionWordCount(inventory, listener)


class CourseCommands(Commands):
    """Course labs"""

    @no_cluster
    @command
    def experiments(self) -> "Result[ExperimentList]":
        """List the experiments and the lab questions they answer.

        Example: fab experiments
        """
        from faultline.course.experiments.run_and_report import experiments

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
        seed: OrderSeed = None,
        folder: Folder = "report",
    ) -> "Result[dict[str, Any]]":
        """Run an experiment that answers a lab question.

        The experiment runs on a temporary cluster. If it is interrupted, run the same command again
        to resume.

        Example: fab experiment skew --quick
        """
        from faultline.course.experiments.run_and_report import experiment

        plan = _experiment_plan(folder, quick, runs, seed)
        return experiment(name or "", plan, self._listener)

    @no_cluster
    @own_process
    @command
    def report(
        self,
        *,
        quick: Quick = False,
        runs: Runs = None,
        seed: OrderSeed = None,
        folder: Folder = "report",
        lab: Annotated[Number, "Run and report only the experiments of this lab (0 to 5)."] = None,
    ) -> "Result[Report]":
        """Run all experiments and write a report with charts.

        Results that are already in the output directory are reused, unless you ask for more --runs
        or another --seed.

        Example: fab report --quick
        """
        from faultline.course.experiments.run_and_report import report

        lab_number = units.count(0, 5).optional("--lab", lab, default=None)
        plan = _experiment_plan(folder, quick, runs, seed)
        return report(plan, self._listener, lab_number)

    @no_cluster
    @own_process
    @command
    def grade(
        self,
        folder: Annotated[
            File,
            "One submission (a directory with a solution, or only its edited files), or a directory"
            " or archive of submissions.",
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
            Names, "Faults to test (default: none,crash,slow,redis). See docs/labs/."
        ] = None,
        points: Annotated[
            File, "TOML file that assigns points to each fault, such as crash = 5."
        ] = None,
        timeout: Annotated[Duration, "Time limit for each run (default: 300s)."] = 300,
        seed: Annotated[Number, "Random seed for the first run (default: 1)."] = 1,
        jobs: Annotated[
            Number,
            "Number of parallel runs (default: one per core, as far as memory and a container's"
            " limits allow).",
        ] = None,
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
        gradescope: Annotated[
            File, "Also write one submission's grade to this file, as Gradescope's results.json."
        ] = None,
        no_sandbox: Annotated[
            bool,
            "Run one submission that you trust directly on this machine, without any privileges."
            " Lab 5's tests on real hosts are not run.",
        ] = False,
    ) -> "Result[Grades]":
        """Grade lab solutions under faults and explain any failures.

        Each solution runs unmodified in a sandbox, and its counts are compared with a reference
        count. If they differ under a fault, the solution also runs without faults, so that a
        tokenizing mistake does not fail every test. If grading is interrupted, run the same command
        again to resume.

        Example: fab grade submissions --lab 2 --points points.toml
        """
        from faultline.course.grader import grade_command
        from faultline.course.grader.grades.grade_store import Settings
        from faultline.course.grader.sandbox.lab_tests import SEARCH
        from faultline.course.grader.sandbox.sandbox_messages import SCHEDULES

        if not self._listener.is_person:
            self._warn_ignored("with --json", csv=csv)

        tested_faults = grade_command.faults_to_test(lab, faults)
        if SEARCH not in tested_faults:
            self._warn_ignored("without the search test", schedules=schedules)
        if no_sandbox:
            self._warn_ignored("with --no-sandbox", jobs=jobs, trusted=trusted)

        default_runs = grade_command.default_runs(tested_faults)
        settings = Settings(
            faults=tested_faults,
            runs=units.count(1, 1000).optional("--runs", runs, default_runs),
            seed=units.count().option("--seed", seed),
            seconds=units.duration(1, units.DAY).option("--timeout", timeout),
            keep_client=keep_client,
            all_runs=all_runs,
            data=user_paths.pattern(str(data)) if data else "",
            python=path_of(python) or "",
            requirements=path_of(requirements) or "",
            schedules=units.count(0, 10**7).optional("--schedules", schedules, SCHEDULES),
            replay=grade_command.schedule_to_replay(replay, tested_faults),
            no_sandbox=no_sandbox,
        )
        options = grade_command.GradeOptions(
            source=str(folder or ""),
            output=Path(output or ""),
            points_file=path_of(points),
            gradescope_file=path_of(gradescope),
            jobs=units.count(1, 100).optional("--jobs", jobs, default=None),
            as_csv=csv,
            trusted=trusted,
        )
        return grade_command.grade(options, settings, self._listener)


def _experiment_plan(folder: File, quick: bool, runs: Number, seed: Number) -> "Plan":
    """Validate the options that `experiment` and `report` share."""
    from faultline.course.experiments.experiment_runner import Plan

    default_runs = 1 if quick else 3
    return Plan(
        folder=Path(folder or ""),
        quick=quick,
        runs=units.count(1, 1000).optional("--runs", runs, default_runs),
        seed=units.count().optional("--seed", seed, default=1),
        chose_runs=runs is not None,
        chose_seed=seed is not None,
    )
