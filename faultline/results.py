"""The result types returned by `faultline.Cluster` methods. See docs/reference/results.md."""

import faultline.all_commands  # noqa: F401 - says how to install the packages needed below
from faultline.cluster.counts.verify import Verification
from faultline.cluster.counts.words import Counts
from faultline.cluster.faults.fault_results import (
    CorruptResult,
    EndedFault,
    HealResult,
    InjectResult,
    KillResult,
    PartitionResult,
    PowerCut,
    StartedFault,
    TimedKillResult,
    WipeResult,
)
from faultline.cluster.faults.past_faults import Faults
from faultline.cluster.jobs.list_and_delete import DeletedJobs, Jobs
from faultline.cluster.jobs.revise_job import RetryResult
from faultline.cluster.jobs.run_map_reduce import MapReduceResult
from faultline.cluster.jobs.run_stream import EndedStream, StreamResult
from faultline.cluster.jobs.start_job import JobResult
from faultline.cluster.jobs.stream_windows import Windows
from faultline.cluster.observe.cluster_status import Status
from faultline.cluster.observe.logs import Log
from faultline.cluster.observe.run_commands import Runs, Timeline
from faultline.cluster.replicas.checkpoint import Checkpoints
from faultline.cluster.replicas.connect import ConnectionDetails
from faultline.cluster.replicas.merge_counters import MergeResult
from faultline.cluster.replicas.repair_report import Repair
from faultline.cluster.runs.record_history import RecordedHistory
from faultline.course.experiments.run_and_report import ExperimentList, Report
from faultline.course.grader.grades.terminal_output import Grades
from faultline.dashboard.dashboard_server import DashboardAddress
from faultline.testing.chaos.chaos_and_check import ChaosResult, RecheckResult
from provision.doctor import DoctorReport
from provision.restart import Readiness
from provision.shell import ExecResult
from provision.software.raft_install import RaftFiles
from provision.step_reporter import Recap

__all__ = [
    "ChaosResult",
    "Checkpoints",
    "ConnectionDetails",
    "CorruptResult",
    "Counts",
    "DashboardAddress",
    "DeletedJobs",
    "DoctorReport",
    "EndedFault",
    "EndedStream",
    "ExecResult",
    "ExperimentList",
    "Faults",
    "Grades",
    "HealResult",
    "InjectResult",
    "JobResult",
    "Jobs",
    "KillResult",
    "Log",
    "MapReduceResult",
    "MergeResult",
    "PartitionResult",
    "PowerCut",
    "RaftFiles",
    "Readiness",
    "Recap",
    "RecheckResult",
    "RecordedHistory",
    "Repair",
    "Report",
    "RetryResult",
    "Runs",
    "StartedFault",
    "Status",
    "StreamResult",
    "TimedKillResult",
    "Timeline",
    "Verification",
    "Windows",
    "WipeResult",
]
