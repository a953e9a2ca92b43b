"""The old name of faultline/tasks/tool_commands.py."""

from faultline.tasks.tool_commands import ToolCommands

StudyCommands = ToolCommands
