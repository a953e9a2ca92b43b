"""Give clients the same global values as the test.

A client imports modules from scratch, so it gets its own connections, locks and thread pools. But
it would also get its own `KEY = uuid4()`, and miss anything that the test changed after the import.
So whenever a client imports one of the user's modules, it asks the test for a snapshot of that
module (capture.py) and replaces any values that differ (restore.py).

Installed packages keep process-specific state in their globals, so their snapshots contain only the
values that were changed with `monkeypatch` or `mock.patch`.
"""
