"""Keep old import paths and `python -m` entry points working.

The importer is installed by `provision`, because `import faultline` must have no side effects. An
old name therefore needs a parent that calls `load_packages` (see faultline/imports.py). Parents
that no longer exist have placeholders in faultline/old_names/.
"""

from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType

_OLD = "faultline.control.operations"
MOVED = {
    "faultline.chaos.commands": "faultline.chaos.chaos_commands",
    "faultline.clients.process": "faultline.testing.clients.client_process",
    f"{_OLD}.checkpoint": "faultline.replicas.checkpoint",
    f"{_OLD}.connect": "faultline.replicas.connect",
    f"{_OLD}.job_list": "faultline.jobs.list_and_delete",
    f"{_OLD}.jobs": "faultline.jobs.start_job",
    f"{_OLD}.logs": "faultline.observe.logs",
    f"{_OLD}.map_reduce": "faultline.jobs.run_map_reduce",
    f"{_OLD}.own_programs": "provision.restart",
    f"{_OLD}.record_history": "faultline.runs.record_history",
    f"{_OLD}.repair": "faultline.replicas.merge_counters",
    f"{_OLD}.revising": "faultline.jobs.revise_job",
    f"{_OLD}.runs": "faultline.observe.runs",
    f"{_OLD}.stream": "faultline.jobs.run_stream",
    f"{_OLD}.words": "faultline.counts.words",
    "faultline.control.read_repair": "faultline.replicas.read_repair_command",
    "faultline.control.status.gathering": "faultline.observe.cluster_status",
    "faultline.control.verify": "faultline.counts.verify",
    "faultline.counts.comparison": "faultline.counts.verify",
    "faultline.dashboard.commands": "faultline.dashboard.dashboard_server",
    "faultline.experiments.commands": "faultline.experiments.experiment_commands",
    "faultline.grader.grades.printed": "faultline.grader.grades.terminal_output",
    "faultline.grader.miscounts": "faultline.solution.miscounts",
    "faultline.grader.sandbox_main": "faultline.grader.sandbox.__main__",
    "faultline.history.judges": "faultline.history.checker",
    "faultline.observe.status.gathering": "faultline.observe.cluster_status",
    "faultline.replicas.read_repair": "faultline.replicas.read_repair_command",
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
FORWARD = """
import importlib, runpy, sys
if __name__ == "__main__":
    runpy.run_module({0!r}, run_name="__main__")
else:
    sys.modules[__name__] = importlib.import_module({0!r})
"""


class MovedModules:
    """An importer that redirects old module names to their new locations.

    It creates empty placeholders for parent packages that no longer exist.
    """

    def find_spec(self, name: str, *_: object, **__: object) -> ModuleSpec | None:
        is_package = "." in name and any(old.startswith(f"{name}.") for old in MOVED)
        if name in MOVED or is_package:
            return ModuleSpec(name, self, is_package=is_package)  # type: ignore[arg-type]
        return None

    def get_code(self, name: str) -> CodeType:
        return compile(FORWARD.format(MOVED[name]) if name in MOVED else "", name, "exec")

    def create_module(self, _: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        exec(self.get_code(module.__name__), vars(module))  # noqa: S102 - the code is FORWARD
