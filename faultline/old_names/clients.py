"""The parent of the old `faultline.clients` modules in faultline_common/moved.py."""

from faultline.imports import load_packages

load_packages()
__path__: list[str] = []
