"""Draw the scenarios that `fab chaos` would play."""

from faultline.testing.chaos.chaos_and_check import workload_swarm
from faultline.testing.chaos.chaos_options import ChaosOptions


def random_steps(inventory, workload, faults=(), seeds=range(30), **options):
    """Return the steps of several seeds. Every ten consecutive seeds try each plot."""
    swarm = workload_swarm(inventory, workload, ChaosOptions.parse(faults=faults, **options))
    return [step for seed in seeds for step in swarm.draw(seed).steps]
