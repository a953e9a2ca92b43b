"""Make faultline's commands available in this directory. Run `fab -l` to list them."""

from faultline import program

program.install()
namespace = program.commands()
