"""Options of the programs that run on a host, each as `python -m MODULE --config FILE`."""

from __future__ import annotations

import argparse
from pathlib import Path


def parser(
    module: str, doc: str | None, codes: str, example: str = "--config etc/wc.json"
) -> argparse.ArgumentParser:
    """Return a parser for a program's options, with --config.

    ``codes`` explains the exit codes, except 2 for a bad configuration.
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
