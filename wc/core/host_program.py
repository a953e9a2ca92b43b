"""Common options for host programs, which run as `python -m MODULE --config FILE`."""

from __future__ import annotations

import argparse
from pathlib import Path


def parser(
    module: str, doc: str | None, codes: str, example: str = "--config etc/wc.json"
) -> argparse.ArgumentParser:
    """Create an argument parser with the --config option.

    ``codes`` describes the program's exit codes. Code 2 (bad configuration) is added automatically.
    """
    result = argparse.ArgumentParser(
        prog=f"python -m {module}",
        description=doc,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        epilog=f"exit codes: {codes}; 2 bad configuration\nexample: python -m {module} {example}",
    )
    result.add_argument(
        "--config", type=Path, required=True, help="Path to this host's configuration file."
    )
    return result
