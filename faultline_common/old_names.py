"""Keep the module names of earlier releases working, for `import` and for `python -m`.

Users' tests, experiments and scripts may use any name that a release's manual showed. Leaving a
file at each old location would bury today's layout under dozens of empty modules, so an importer
forwards the names instead. It is the last importer that Python asks, and it only answers for the
names in `MOVED` and their parents, so it cannot affect any other import.

A type that has been renamed keeps its old name as an alias, next to its definition.
"""

# `import faultline` loads this module while a user's files may still shadow the standard library,
# so it only imports modules that Python has already loaded.
import sys
from importlib.machinery import ModuleSpec

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import CodeType, ModuleType

#: The current name of each module that has moved, by its old name.
MOVED = {
    "faultline.chaos.chaos_commands": "faultline.testing.chaos.chaos_and_check",
    "faultline.chaos.commands": "faultline.testing.chaos.chaos_and_check",
    "faultline.chaos.cuts.__main__": "faultline.testing.chaos.cuts.__main__",
    "faultline.chaos.search.chaos_verdict": "faultline.testing.chaos.search.chaos_verdict",
    "faultline.clients.process": "faultline.testing.clients.client_process",
    "faultline.control.operations.checkpoint": "faultline.cluster.replicas.checkpoint",
    "faultline.control.operations.connect": "faultline.cluster.replicas.connect",
    "faultline.control.operations.job_list": "faultline.cluster.jobs.list_and_delete",
    "faultline.control.operations.jobs": "faultline.cluster.jobs.start_job",
    "faultline.control.operations.logs": "faultline.cluster.observe.logs",
    "faultline.control.operations.map_reduce": "faultline.cluster.jobs.run_map_reduce",
    "faultline.control.operations.own_programs": "faultline.results",
    "faultline.control.operations.record_history": "faultline.cluster.runs.record_history",
    "faultline.control.operations.repair": "faultline.cluster.replicas.merge_counters",
    "faultline.control.operations.revising": "faultline.cluster.jobs.revise_job",
    "faultline.control.operations.runs": "faultline.cluster.observe.run_commands",
    "faultline.control.operations.stream": "faultline.cluster.jobs.run_stream",
    "faultline.control.operations.words": "faultline.cluster.counts.words",
    "faultline.control.read_repair": "faultline.cluster.replicas.read_repair_command",
    "faultline.control.status.gathering": "faultline.cluster.observe.cluster_status",
    "faultline.control.verify": "faultline.cluster.counts.verify",
    "faultline.counts.comparison": "faultline.cluster.counts.verify",
    "faultline.counts.verify": "faultline.cluster.counts.verify",
    "faultline.counts.words": "faultline.cluster.counts.words",
    "faultline.dashboard.commands": "faultline.dashboard.dashboard_server",
    "faultline.experiments.commands": "faultline.course.experiments.run_and_report",
    "faultline.experiments.commit_timer": "faultline.course.experiments.commit_timer",
    "faultline.experiments.experiment_commands": "faultline.course.experiments.run_and_report",
    "faultline.experiments.lab": "faultline.course.experiments.lab",
    "faultline.experiments.model": "faultline.course.experiments.model",
    "faultline.experiments.theory": "faultline.course.experiments.theory",
    "faultline.faults.answers": "faultline.cluster.faults.fault_results",
    "faultline.faults.past_faults": "faultline.cluster.faults.past_faults",
    "faultline.grader.grades.printed": "faultline.course.grader.grades.terminal_output",
    "faultline.grader.grades.terminal_output": "faultline.course.grader.grades.terminal_output",
    "faultline.grader.miscounts": "faultline.course.solution.miscounts",
    "faultline.grader.sandbox.__main__": "faultline.course.grader.sandbox.__main__",
    "faultline.grader.sandbox.search.__main__": "faultline.course.grader.sandbox.search.__main__",
    "faultline.grader.sandbox_main": "faultline.course.grader.sandbox.__main__",
    "faultline.history.judges": "faultline.history.checker",
    "faultline.jobs.list_and_delete": "faultline.cluster.jobs.list_and_delete",
    "faultline.jobs.revise_job": "faultline.cluster.jobs.revise_job",
    "faultline.jobs.run_map_reduce": "faultline.cluster.jobs.run_map_reduce",
    "faultline.jobs.run_stream": "faultline.cluster.jobs.run_stream",
    "faultline.jobs.start_job": "faultline.cluster.jobs.start_job",
    "faultline.observe.cluster_status": "faultline.cluster.observe.cluster_status",
    "faultline.observe.logs": "faultline.cluster.observe.logs",
    "faultline.observe.runs": "faultline.cluster.observe.run_commands",
    "faultline.observe.status.gathering": "faultline.cluster.observe.cluster_status",
    "faultline.replicas.checkpoint": "faultline.cluster.replicas.checkpoint",
    "faultline.replicas.connect": "faultline.cluster.replicas.connect",
    "faultline.replicas.merge_counters": "faultline.cluster.replicas.merge_counters",
    "faultline.replicas.read_repair": "faultline.cluster.replicas.read_repair_command",
    "faultline.replicas.repair_report": "faultline.cluster.replicas.repair_report",
    "faultline.runs.record_history": "faultline.cluster.runs.record_history",
    "faultline.solution.host.__main__": "faultline.course.solution.host.__main__",
    "faultline.tasks.lasting": "faultline.cluster.commands.injected_fault",
    "provision.build.extension": "provision.software.extension",
    "provision.build.installer": "provision.software.installer",
    "provision.build.raft_install": "provision.software.raft_install",
    "provision.commands": "provision.doctor",
    "provision.report": "provision.step_reporter",
    "provision.reporting.exit_codes": "faultline_common.reporting.exit_codes",
    "provision.reporting.formats": "faultline_common.reporting.formats",
    "provision.reporting.output": "faultline_common.reporting.output",
    "provision.reporting.printer": "faultline_common.reporting.printer",
    "provision.reporting.result": "faultline_common.reporting.result",
}
#: The source of a module under its old name. It runs the new module, or replaces itself with it.
_FORWARDER = """
import importlib, runpy, sys
if __name__ == "__main__":
    runpy.run_module({new_name!r}, run_name="__main__")
else:
    sys.modules[__name__] = importlib.import_module({new_name!r})
"""


class OldNameImporter:
    """Forwards the modules in `MOVED`, and provides their missing parents as empty packages."""

    def find_spec(self, name: str, *_: object, **__: object) -> ModuleSpec | None:
        is_parent = "." in name and any(old_name.startswith(f"{name}.") for old_name in MOVED)
        if name not in MOVED and not is_parent:
            return None
        return ModuleSpec(name, self, is_package=is_parent)  # type: ignore[arg-type]

    def get_code(self, name: str) -> "CodeType":
        """Return the code of a module. `python -m` calls this instead of `exec_module`."""
        source = _FORWARDER.format(new_name=MOVED[name]) if name in MOVED else ""
        return compile(source, name, "exec")

    def create_module(self, _: ModuleSpec) -> None:
        return None

    def exec_module(self, module: "ModuleType") -> None:
        exec(self.get_code(module.__name__), vars(module))  # noqa: S102 - the code is _FORWARDER


def keep_working() -> None:
    """Enable the old names. The packages that have any call this when they are imported."""
    if not any(isinstance(importer, OldNameImporter) for importer in sys.meta_path):
        sys.meta_path.append(OldNameImporter())
