"""Chaos testing: inject faults under load, and check the result. Runs on the controller.

A *scenario* is a schedule of faults (scenario.py), and a *workload* is what runs meanwhile, with a
check of what it saw. There are two workloads: the word count, for `fab chaos` (word_count_runs.py),
and the user's clients, for `Cluster.chaos(clients=...)` (search/client_runs.py). They share
everything else:

- swarm.py draws the scenario of a seed, and seeds.py chooses the seeds.
- run_series.py plays a series of scenarios, on as many clusters as copies/ provides.
- scenario_runner.py plays one scenario. nemesis.py injects its faults, some of which wait for
  events.py, and aftermath.py heals them.
- rules.py judges what became of the faults and the programs.
- minimize.py shrinks a scenario that failed.
"""
