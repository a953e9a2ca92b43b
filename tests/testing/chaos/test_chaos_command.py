"""`fab chaos`, with simulated runs that fail if they kill a Redis server."""

import json
from pathlib import Path

import pytest

from faultline.all_commands import COMMANDS
from faultline.history.verdict import Verdict
from faultline.testing.chaos import scenario
from faultline.testing.chaos.nemesis import Effect, StepOutcome
from faultline.testing.chaos.scenario import Scenario, Step
from faultline.testing.chaos.scenario_runner import Played
from tests.support.records import run_facts
from tests.testing.chaos.example_histories import judge


@pytest.fixture
def chaos(tmp_path, monkeypatch):
    """A function that runs the command with some options, and returns its reply."""
    inventory = tmp_path / "inventory.toml"
    inventory.write_text(
        f'{Path("inventory.toml").read_text()}\n[runs]\nfolder = "{tmp_path}/runs"'
    )
    played = []

    def play(_workload, plan, *_):
        played.append(plan)
        steps = [StepOutcome(step, Effect.HIT) for step in plan.scenario.steps]
        result = "invalid" if any("kill-redis" in hit.step.run for hit in steps) else "valid"
        judgement = judge([]) | {"verdict": result}
        del judgement["run"]
        return Played(
            plan.scenario,
            Verdict(result, ""),
            steps,
            facts=run_facts(name=f"chaos-{len(played)}", kind="chaos"),
            files={"verdict.json": json.dumps(judgement)},
        )

    monkeypatch.setattr("faultline.testing.chaos.copies.pool.play", play)
    monkeypatch.setattr("faultline.testing.chaos.copies.pool.clock", lambda: 100 * len(played))
    return lambda **options: COMMANDS["chaos"].reply(str(inventory), {"jobs": 1, **options})


def test_each_run_is_saved_with_its_seed(chaos, tmp_path):
    reply = chaos(runs=2, seed=-1, faults="partition")
    assert (reply.code, [run["seed"] for run in reply.answer["runs"]]) == (0, [-1, 0])
    for run in reply.answer["runs"]:
        facts = json.loads((tmp_path / "runs" / run["run"] / "run.json").read_text())
        assert facts["seed"] == run["seed"]


def test_an_invalid_run_gets_its_smallest_scenario_and_the_next_run_still_happens(chaos, tmp_path):
    steps = (Step(1, "kill-worker"), Step(2, "kill-redis"), Step(3, "kill-worker"))
    schedule = tmp_path / "scenario.toml"
    schedule.write_text(Scenario("stream", 5, steps).dump())
    reply = chaos(runs=2, schedule=str(schedule))
    assert (reply.code, len(reply.answer["runs"])) == (1, 2)
    smallest = scenario.load(Path(reply.answer["runs"][0]["smallest"]).read_text(), "smallest")
    assert smallest.workload == "stream"
    assert [step.words[0] for step in smallest.steps] == ["kill-redis"]


def test_shrinking_can_be_turned_off(chaos):
    (run,) = chaos(seed=1, faults="kill-redis", no_shrink=True).answer["runs"]
    assert "smallest" not in run


def test_a_replay_plays_the_saved_scenario_and_not_that_of_its_seed(chaos, tmp_path):
    (original,) = chaos(seed=1, faults="partition").answer["runs"]
    saved = Scenario("job", 5, (Step(1.5, "kill-worker --host h2"),)).dump()
    (tmp_path / "runs" / original["run"] / "scenario.toml").write_text(saved)
    (replay,) = chaos(replay=original["run"]).answer["runs"]
    assert (tmp_path / "runs" / replay["run"] / "scenario.toml").read_text() == saved
