"""Every command, for Fabric: `fab -l` lists them, `fab --help NAME` explains one.

Add tasks of your own below, with Fabric's `@task`: `fab -H h1,h2 NAME` runs one on these hosts.
"""

from faultline import program

program.install()
namespace = program.commands()
