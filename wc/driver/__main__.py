"""Entry point for `python -m wc.driver`, which runs a host's driver."""

from __future__ import annotations

import logging
import signal
import sys

from wc.core import config as configuration
from wc.core import hold_points, host_program
from wc.driver import driver_daemon
from wc.driver.driver_daemon import Driver

log = logging.getLogger(__name__)


def main(argv: list[str] | None = None) -> int:
    parser = host_program.parser("wc.driver", driver_daemon.__doc__, "0 clean shutdown")
    options = parser.parse_args(argv)
    host_program.start_logging()
    try:
        driver = Driver(configuration.load(options.config))
    except configuration.ConfigError as error:
        print(error, file=sys.stderr)
        return 2
    hold_points.enable(driver.config.jobs)
    signal.signal(signal.SIGTERM, lambda *_: driver.end())
    signal.signal(signal.SIGINT, lambda *_: driver.end())
    log.info("%s: ready", driver.config.host)
    driver.serve()
    return 0


if __name__ == "__main__":
    sys.exit(main())
