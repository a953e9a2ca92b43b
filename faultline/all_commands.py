"""The list of all commands. The cluster and each tool declare their own."""

from faultline.cluster.commands import word_count_protocol
from faultline.cluster.dispatch.core_cluster import CoreCluster, groups_of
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


#: The classes that declare commands, in the order of `fab -l`.
GROUPS = groups_of(AllCommands)
#: Every command by name, in the same order.
COMMANDS = AllCommands.commands()

# The course lets a student's solution stand in for the word count.
word_count_protocol.open_solution = open_solution
