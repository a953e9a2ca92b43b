"""Load modules and fill caches in the fork server (forked.py), so its children start faster."""

import gc
import sysconfig
from importlib import import_module

from faultline import program
from faultline.dispatch.command_server import OPERATIONS

MODULES = (
    *(f"faultline.{operation}" for operation in OPERATIONS),
    *("faultline.faults.heal", "faultline.faults.table", "faultline.jobs.mapreduce.running"),
    *("faultline.jobs.progress.word_table", "faultline.observe.status.screen"),
    *("provision.commands", "provision.provisioning", "provision.destroy.destroying"),
    *("provision.restart", "rich._emoji_codes", "encodings.idna", "encodings.utf_8_sig"),
    *("wc.driver.__main__", "wc.worker.__main__", "wc.replication.anti_entropy"),
)

for module in MODULES:
    import_module(module)
program.commands()  # cache each command's parameters before forking
sysconfig.get_config_vars()
gc.freeze()  # otherwise, a child's first full collection would copy all the server's memory
