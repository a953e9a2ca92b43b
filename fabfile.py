"""Expose faultline's commands to Fabric.

Run `fab -l` to list them, or `fab help NAME` for details. You can add your own tasks below with
Fabric's `@task`, and run them on selected hosts with `fab -H h1,h2 NAME`.
"""

from faultline import program

program.install()
namespace = program.commands()
