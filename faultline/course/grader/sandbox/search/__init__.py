"""Search the interleavings of a submission for one that leaves the wrong counts.

The unmodified submission counts a few one-line files on real Redis servers. All of its processes
are simulated inside one Python process, and stop before every Redis command. A schedule is a list
of actions that say what happens next:

    h1:add:a,h1w1,h1w1,h1w1:kill

The driver on h1 adds a.csv, and the first worker sends two commands and is then killed. After the
last action, the faults end, the workers drain the streams, one repair runs, and every replica is
compared with the files. Nothing depends on real time, so a schedule always gives the same result.

That is lab 5. Labs 2 and 4 have one server, a client in place of the drivers, and no repair.

launcher.py runs in the sandbox's own process, and passes search_settings.py to __main__.py. That
and the rest run in the submission's interpreter.

Choosing schedules:

- search_strategies.py says which schedules each test tries, and searcher.py tries them.
- schedules.py, random_schedules.py, crash_schedules.py and large_file_schedules.py generate them
  from the actions in actions.py and the input in search_files.py.
- schedule_shrinking.py simplifies a schedule that fails.

Running a schedule:

- world.py carries out the actions. Its subclasses are in single_server_world.py (lab 2),
  recovery_world.py (lab 4) and replicated_world.py (lab 5).
- process_runner.py gives the processes turns.
- simulated_processes.py forks and kills processes. Each has its own globals (private_state.py) and
  IDs (identities.py), and stdlib_patches.py connects the standard library to them.
- scheduler.py and clock.py provide threads and time. redis_clock.c makes Redis follow that time.
- servers.py controls the real servers. A submission reaches them through simulated_sockets.py and
  redis_protocol.py, and simulated_network.py delivers or loses its commands.
- crashing_server.py and crashing_network.py let Redis crash in lab 4.

Explaining a failure:

- A world reports the events in world_events.py. step_recorder.py turns them into steps, with the
  servers' contents from server_snapshots.py and the formatting in redis_text.py.
- story.py chooses the steps to show, and wrong_counts.py finds the one to blame.
"""
