"""Entry point for `python -m wc.driver`, which runs a host's driver."""

from __future__ import annotations

import sys

from wc.driver import driver_daemon
from wc.driver.driver_daemon import Driver
from wc.host import host_program


def main(argv: list[str] | None = None) -> int:
    return host_program.run_daemon("wc.driver", driver_daemon.__doc__, Driver, argv)


if __name__ == "__main__":
    sys.exit(main())
