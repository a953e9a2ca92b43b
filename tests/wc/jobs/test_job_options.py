"""One declaration is enough for an option to reach the hosts."""

import json
from dataclasses import replace
from typing import Annotated

import pytest

from faultline.cluster.jobs.options.option_values import parse_options
from faultline_common.reporting.exit_codes import UsageError
from wc.jobs.job_options import MAP_REDUCE_OPTIONS, JobOptions, Number, Option, OptionTable
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.spec import JobSpec, SpecError, Stream
from wc.mapreduce.formats.readers import READERS

SPEC = JobSpec("job", "/in/\udc80*", "whitespace", "strict", 9, 1, ("h1",), True, 1.0)


class NewOptions(JobOptions, total=False):
    pause: Annotated[Number, Option(0.0, maximum=60), "Seconds to wait before each split."]


WITH_PAUSE = OptionTable(NewOptions)


def spec_with(**typed: str) -> JobSpec:
    values = WITH_PAUSE.defaults | parse_options(WITH_PAUSE, typed)
    return replace(SPEC, **WITH_PAUSE.stored_fields(values))


def test_a_new_option_is_validated_and_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("wc.jobs.spec.JOB_OPTIONS", WITH_PAUSE)
    assert JobSpec.from_json(spec_with(pause="2").to_json()).options == {"pause": 2.0}
    assert spec_with().options == {"pause": 0.0}
    with pytest.raises(UsageError, match=r"--pause .*60, got '61'"):
        spec_with(pause="61")


def test_a_host_that_does_not_know_an_option_rejects_only_the_jobs_that_use_it() -> None:
    assert JobSpec.from_json(spec_with().to_json()) == SPEC
    with pytest.raises(SpecError, match=r"Unknown option pause"):
        JobSpec.from_json(spec_with(pause="3").to_json())


def test_the_defaults_for_new_jobs_do_not_apply_to_a_stored_specification() -> None:
    stored = json.loads(replace(SPEC, stream=Stream(Schedule(0.0, 1.0, 2.0))).to_json())
    del stored["stream"]["schedule"]["loop"]
    with pytest.raises(SpecError, match="loop"):
        JobSpec.from_json(json.dumps(stored))


def test_the_reader_option_offers_every_reader() -> None:
    assert MAP_REDUCE_OPTIONS["reader"].choices == tuple(READERS)
