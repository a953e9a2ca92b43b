"""Search the interleavings of a submission for one that leaves the wrong counts.

The unmodified submission counts a few one-line files on real Redis servers. All of its processes
are simulated inside one Python process, and stop before every Redis command. A schedule is a list
of actions that say what happens next:

    h1:add:a,h1w1,h1w1,h1w1:kill

The driver on h1 adds a.csv, and the first worker sends two commands and is then killed. After the
last action, the faults end, the workers drain the streams, one repair runs, and every replica is
compared with the files. Nothing depends on real time, so a schedule always gives the same result.

launcher.py runs in the sandbox's own process. The rest runs in the submission's interpreter:

- scheduler.py and clock.py provide threads and time.
- simulated_processes.py forks and kills processes. Each has its own globals (private_state.py) and
  IDs (identities.py), and stdlib_patches.py connects the standard library to them.
- servers.py controls the real servers. A submission reaches them through simulated_sockets.py.
- simulated_network.py delivers or loses commands, and process_runner.py gives processes turns.
- world.py carries out the actions in actions.py, with a subclass for each lab. It reports the
  events in world_events.py, which step_recorder.py turns into steps.
- story.py chooses the steps to show, and wrong_counts.py finds the one to blame.
- crashing_server.py and crashing_network.py let Redis crash in lab 4.
- search_strategies.py says which schedules each test tries, and searcher.py tries them.
"""
