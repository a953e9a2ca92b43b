"""The result types returned by `faultline.Cluster` methods. See docs/reference/results.md."""

from faultline.chaos.chaos_commands import Checked, Judgements
from faultline.counts.verify import Verdict
from faultline.counts.words import Counts
from faultline.dashboard.dashboard_server import Served
from faultline.experiments.experiment_commands import Questions, Report
from faultline.faults.answers import (
    Begun,
    Ended,
    Healed,
    KeptDown,
    Killed,
    Partitioned,
    PowerCut,
    Wiped,
)
from faultline.faults.past_faults import Faults
from faultline.grader.grades.terminal_output import Grades
from faultline.jobs.list_and_delete import Deleted, Jobs
from faultline.jobs.revise_job import Retried
from faultline.jobs.run_map_reduce import Output
from faultline.jobs.run_stream import EndedStream, StreamResult, Windows
from faultline.jobs.start_job import JobResult
from faultline.observe.cluster_status import Status
from faultline.observe.logs import Log
from faultline.observe.runs import Runs, Timeline
from faultline.replicas.checkpoint import Checkpoints
from faultline.replicas.connect import Place
from faultline.replicas.merge_counters import Transfer
from faultline.replicas.repair_report import Repair
from faultline.runs.record_history import Recorded
from provision.doctor import Findings
from provision.restart import Readiness
from provision.shell import Ran
from provision.software.raft_install import RaftFiles
from provision.step_reporter import Recap

__all__ = [
    "Begun", "Checked", "Checkpoints", "Counts", "Deleted", "Ended", "EndedStream", "Faults",
    "Findings", "Grades", "Healed", "JobResult", "Jobs", "Judgements", "KeptDown", "Killed", "Log",
    "Output", "Partitioned", "Place", "PowerCut", "Questions", "RaftFiles", "Ran", "Readiness",
    "Recap", "Recorded", "Repair", "Report", "Retried", "Runs", "Served", "Status", "StreamResult",
    "Timeline", "Transfer", "Verdict", "Windows", "Wiped",
]  # fmt: skip
