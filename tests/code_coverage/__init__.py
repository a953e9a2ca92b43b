"""scripts/test --coverage: measure the line and branch coverage of every process in a test run.

To follow a subprocess, coverage.py needs an environment variable, an installed copy of itself and a
writable directory. Hosts and sandboxes have none of these. All that they share with the tests is
Python's standard library, so the measurement starts there:

1. `measurement.py` adds `probe.py` to a copy of the standard library, as `sitecustomize`, and
   mounts the copy over the original. Only the test run can see this mount.
2. In each process, the probe starts coverage.py's tracer. It recognizes our files by their
   checksums, because hosts and sandboxes have them under other paths.
3. The probe sends what ran to a Unix socket, which any user can reach from any network namespace.
4. `__main__.py` saves the total in `.coverage`, and has coverage.py report on it.

The result is a lower bound. It leaves out processes that run with `python -S` or with another
Python installation, audit hooks, threads that are started without `threading`, and whatever a
killed process did since it last waited.
"""
