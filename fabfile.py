"""Expose faultline's commands to Fabric.

Each command is a method that is also a Fabric task. The six main ones are declared in
faultline/cluster/commands/:

    fab provision      host_commands.py      HostCommands.provision
    fab start-job      job_commands.py       JobCommands.start_job
    fab slow-worker    fault_commands.py     FaultCommands.slow_worker, an alias of `slow`
    fab partition      fault_commands.py     FaultCommands.partition
    fab heal           fault_commands.py     FaultCommands.heal
    fab read-repair    result_commands.py    ResultCommands.read_repair

Run `fab -l` to list all commands, or `fab help NAME` for details. You can add your own tasks below
with Fabric's `@task`, and run them on selected hosts with `fab -H h1,h2 NAME`.
"""

from faultline import program

# Replace Fabric's help screens and usage errors with faultline's.
program.install()

# An Invoke `Collection` with a task for each command in faultline/all_commands.py.
namespace = program.commands()
