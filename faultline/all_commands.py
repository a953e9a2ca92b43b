"""The list of all commands. The cluster and each tool declare their own."""

from dataclasses import replace

from faultline.cluster.commands.command import Command
from faultline.cluster.dispatch.core_cluster import CoreCluster, commands_of, groups_of
from faultline.course.course_commands import CourseCommands, open_solution
from faultline.dashboard.dashboard_commands import DashboardCommands
from faultline.testing.testing_commands import ChaosCommands
from provision.software.extras import require_control

# Commands import their packages lazily, so a missing one would otherwise turn up halfway through.
require_control()


class AllCommands(CoreCluster, ChaosCommands, CourseCommands, DashboardCommands):
    """The cluster's commands (see faultline/cluster/commands/), followed by those of each tool.

    To add a group of commands to `fab`, `faultline.Cluster` and the manual, add a base class here.
    """

    @classmethod
    def commands(cls) -> dict[str, Command]:
        return COMMANDS


#: The classes that declare commands, in the order of `fab -l`.
GROUPS = groups_of(AllCommands)
#: Every command by name, in the same order. Each can run on a student's solution to the labs.
COMMANDS = {
    command.name: replace(command, open_solution=open_solution)
    for group in GROUPS
    for command in commands_of(group)
}
