"""Dispatch command lines and Python calls to commands. Runs on the controller.

- A command line goes through fab_program.py, and then the Invoke task in command_line.py.
- A Python call goes through core_cluster.py to command_runner.py, which may hand it to a helper
  process (command_process.py).
- The user's own Fabric tasks reach the hosts through connection.py.
"""
