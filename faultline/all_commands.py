"""The list of all commands. The cluster and each tool declare their own."""

from faultline.cluster.commands.command import Command
from faultline.cluster.commands.fault_commands import FaultCommands
from faultline.cluster.commands.host_commands import HostCommands
from faultline.cluster.commands.job_commands import JobCommands
from faultline.cluster.commands.result_commands import ResultCommands
from faultline.cluster.dispatch.core_cluster import commands_of
from faultline.course.course_commands import CourseCommands, run_on_solution
from faultline.dashboard.dashboard_commands import DashboardCommands
from faultline.testing.testing_commands import ChaosCommands

#: The classes that declare commands, in the order of `fab -l`.
GROUPS = (
    HostCommands,
    JobCommands,
    ResultCommands,
    FaultCommands,
    ChaosCommands,
    CourseCommands,
    DashboardCommands,
)
COMMANDS = {command.name: command for group in GROUPS for command in commands_of(group)}

# The course lets a student's solution stand in for the word count.
Command.run_on_solution = staticmethod(run_on_solution)
