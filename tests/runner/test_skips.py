"""FAULTLINE_SKIP=no and the `large` mark."""

import os
import subprocess
import sys
from xml.etree import ElementTree

from tests.support.netns import CHECKOUT

TESTS = """
import pytest
from tests.runner.large import large
from tests.runner.machine import skip_deliberately

@pytest.fixture(scope="module")
def optional(): skip_deliberately("optional")

def test_call(): pytest.skip("missing")
def test_import(): pytest.importorskip("no_such_module")
@pytest.mark.skipif(True, reason="missing")
def test_mark(): pass
def test_deliberate(optional): pass
def test_deliberate_again(optional): pass
@large
def test_large(): pass
@pytest.mark.xfail
def test_xfail(): assert False
"""


def test_only_deliberate_skips_are_allowed_if_skipping_is_forbidden(tmp_path):
    (tmp_path / "test_each.py").write_text(TESTS)
    (tmp_path / "test_module.py").write_text("import pytest; pytest.importorskip('no_such_module')")
    options = ["-p", "tests.conftest", "--continue-on-collection-errors", "--junitxml=out.xml"]
    variables = {"FAULTLINE_SKIP": "no", "FAULTLINE_LARGE": "", "PYTEST_ADDOPTS": ""}
    subprocess.run(
        [sys.executable, "-P", "-m", "pytest", "--disable-plugin-autoload", *options],
        cwd=tmp_path,
        env={**os.environ, **variables, "PYTHONPATH": str(CHECKOUT)},
        check=False,
    )
    assert {
        case.get("name"): case[0].tag
        for case in ElementTree.parse(tmp_path / "out.xml").iter("testcase")
    } == {
        "test_module": "error",
        "test_call": "failure",
        "test_import": "failure",
        "test_mark": "error",
        "test_deliberate": "skipped",
        "test_deliberate_again": "skipped",
        "test_large": "skipped",
        "test_xfail": "skipped",
    }
