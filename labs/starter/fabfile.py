"""Make faultline's commands available in this directory. Run `fab -l` to list them."""

from faultline import program

# Replace Fabric's help screens and usage errors with faultline's.
program.install()

# The tasks that `fab` offers. The main ones are declared in faultline/cluster/commands/.
namespace = program.commands()
