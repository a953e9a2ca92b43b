"""Entry point for `faultline` and `python -m faultline`, which work from any directory."""

import sys

from faultline import windows_advice
from faultline.imports import installed_first, load_packages


def main() -> None:
    """Protect our imports from the files in the working directory, and then run the program."""
    windows_advice.refuse_command()
    sys.path[:] = installed_first()
    load_packages()
    from provision.software.extras import require_control  # noqa: PLC0415 - needs the new path

    try:
        require_control()
    except ModuleNotFoundError as error:
        sys.stderr.write(f"{error}\n")
        sys.exit(2)  # as for any other usage error

    from faultline.program import run  # noqa: PLC0415 - needs the "control" extra

    run()


if __name__ == "__main__":
    main()
