"""Settings for tests that use Spark, which is too large to install in the test environment."""

from __future__ import annotations

import importlib.util
import os

import pytest

#: The directory where scripts/test installs Spark. Add it to PYTHONPATH.
SPARK = os.environ.get("FAULTLINE_SPARK", "")
#: A value for JDK_JAVA_OPTIONS that suits short-lived processes.
JAVA = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"

needs_spark = pytest.mark.skipif(
    not (SPARK or importlib.util.find_spec("pyspark")), reason="needs Spark: run scripts/test"
)
