"""Open files by local path or by any URL that fsspec supports, such as s3://, gs:// or https://.

Object stores are accessed through obstore, one small package that supports all of them. Clients are
not fork-safe, so each process creates its own. They read credentials from the environment, which on
hosts is populated from the inventory's `credentials` setting.
"""

from wc.inputs.storage.file_access import buffered, open_file, status, status_of
from wc.inputs.storage.storage_clients import filesystem, is_url, source
from wc.inputs.storage.storage_errors import StorageError, translate_errors

__all__ = [
    "StorageError", "buffered", "filesystem", "is_url", "open_file", "source", "status",
    "status_of", "translate_errors",
]  # fmt: skip
