"""Tell Windows users what to do, before an import of a Unix module fails with an obscure error."""

import sys

ADVICE = (
    "faultline does not run directly on Windows. Run `wsl --install` and install faultline there,"
    " or use its dev container. See docs/how-to/laptops.md."
)


def refuse_import() -> None:
    """Raise ImportError on Windows."""
    if sys.platform == "win32":
        raise ImportError(ADVICE)


def refuse_command() -> None:
    """Exit with a usage error on Windows."""
    if sys.platform == "win32":
        sys.stderr.write(f"{ADVICE}\n")
        sys.exit(2)
