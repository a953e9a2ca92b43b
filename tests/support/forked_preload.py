"""Load modules and fill caches in the fork server (forked.py), so its children start faster."""

import gc
import sysconfig
from contextlib import suppress
from importlib import import_module

from jinja2 import UndefinedError

from faultline import program
from provision.host.installation import config_files
from provision.software.cache import DATA

OPERATIONS = (
    *("jobs.revise_job", "jobs.run_stream", "jobs.run_map_reduce", "jobs.list_and_delete"),
    *("counts.verify", "counts.words", "replicas.merge_counters", "replicas.after_heal"),
    *("observe.show_status", "observe.logs", "observe.run_commands", "runs.record_history"),
)
MODULES = (
    *(f"faultline.cluster.{operation}" for operation in OPERATIONS),
    *(
        "faultline.cluster.faults.heal",
        "faultline.cluster.faults.registry",
        "faultline.cluster.jobs.mapreduce.cluster_engine",
    ),
    *("faultline.cluster.jobs.progress.top_words", "faultline.cluster.observe.status_screen"),
    *("provision.provisioning", "provision.destroy"),
    *("provision.restart", "rich._emoji_codes", "encodings.idna", "encodings.utf_8_sig"),
    *("wc.driver.__main__", "wc.worker.__main__", "wc.replication.anti_entropy"),
    *("wc.stream.stream_run", "tests.wc.support.forked_command"),
)

for module in MODULES:
    import_module(module)
program.commands()  # cache each command's parameters before forking
for template in (DATA / "supervisor").glob("*.j2"):
    with suppress(UndefinedError):  # the template is compiled and cached before rendering fails
        config_files.render(template.stem, {})
sysconfig.get_config_vars()
gc.freeze()  # otherwise, a child's first full collection would copy all the server's memory
