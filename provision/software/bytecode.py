"""Compile a source checkout to bytecode, as pip does for an installed package.

Invoke stops Python from caching bytecode, so every `fab` command would otherwise compile all the
modules that it imports.
"""

from __future__ import annotations

import compileall
import os

from provision.files.user_files import acting_as_owner
from provision.software.cache import IN_CHECKOUT, PACKAGE_NAMES, PACKAGES


def compile_checkout() -> None:
    """Compile the modules that have changed, unless the checkout is read-only.

    This may switch users, so call it before starting any threads.
    """
    if not IN_CHECKOUT:
        return

    with acting_as_owner(PACKAGES):
        if os.access(PACKAGES, os.W_OK, effective_ids=True):
            for name in PACKAGE_NAMES:
                compileall.compile_dir(PACKAGES / name, quiet=2)
