"""specs.tsv has the text that each release's `JobSpec.to_json` gave for several kinds of jobs."""

import json
from pathlib import Path

import pytest

from faultline_migrations.specs import upgrade_spec
from wc.jobs.spec import JobSpec

ROWS = [line.split("\t") for line in Path(__file__).with_name("specs.tsv").read_text().splitlines()]
RELEASES = list(dict.fromkeys(release for release, _, _ in ROWS))
LATEST = {kind: text for release, kind, text in ROWS if release == RELEASES[-1]}
#: The first release that counted each kind of job as today's code does.
SAME_RULES_SINCE = {
    "words": "fa479e8b",
    "stream": "fa479e8b",
    "tweets": "0bfc2d91",
    "column": "3b824797",
    "map-reduce": "3b824797",
}


@pytest.mark.parametrize(("release", "kind", "text"), ROWS, ids=[" ".join(r[:2]) for r in ROWS])
def test_a_stored_specification_becomes_todays_text(release, kind, text):
    upgraded = upgrade_spec(text.encode())
    spec = JobSpec.from_json(upgraded)

    assert spec.to_json() == upgraded == upgrade_spec(upgraded)
    assert spec.input == "/in/\udcff*"
    assert spec.other_rules == (RELEASES.index(release) < RELEASES.index(SAME_RULES_SINCE[kind]))


def test_jobs_of_the_latest_release_keep_accepting_what_it_accepted():
    specs = {kind: JobSpec.from_json(upgrade_spec(text)) for kind, text in LATEST.items()}

    assert specs["map-reduce"].tasks.lenient
    assert [kind for kind, spec in specs.items() if spec.reading.odd_quotes] == ["column"]


def changed(kind, **changes):
    return json.dumps(json.loads(LATEST[kind]) | changes)


@pytest.mark.parametrize(
    "text",
    [
        "",
        b"\xff",
        "[]",
        "7",
        "{}",
        '{"other_rules": false}',
        changed("words", tokenizer="sentences"),
        changed("words", batch="1"),
        changed("words", color="red"),
        changed("stream", stream={"policy": "block"}),
        changed("map-reduce", tasks="map"),
    ],
    ids=lambda _: "",
)
def test_malformed_text_is_refused(text):
    with pytest.raises(ValueError):  # noqa: PT011 - JSON's own errors are ValueErrors too
        upgrade_spec(text)
