"""Decompressing files that declare a large history window, with and without enough memory."""

from __future__ import annotations

import io
import lzma
import subprocess
import sys
import zlib
from pathlib import Path

import pytest

from faultline_common.free_memory import free_memory
from wc.inputs import window_guard
from wc.inputs.decompress import decompressed, zstd
from wc.inputs.window_guard import MIB, NotEnoughMemory, window_size

WINDOWS = [("zstd", "2,048 MiB"), ("xz", "1,536 MiB")]
UNDER_RLIMIT = """
import resource, sys
from wc.inputs.decompress import decompressed
resource.setrlimit(resource.RLIMIT_AS, (1 << 30, 1 << 30))
decompressed(sys.stdin.buffer, sys.argv[1]).read()
"""


def with_large_window(kind: str, text: bytes) -> bytes:
    """Compress text with a small window, and then patch the header to declare a large one."""
    if kind == "zstd":
        compressor = zstd.ZstdCompressor()
        data = bytearray(compressor.compress(text) + compressor.flush())
        data[5] = (31 - 10) << 3
    else:
        data = bytearray(lzma.compress(text, preset=0))
        data[16] = 37
        data[20:24] = zlib.crc32(data[12:20]).to_bytes(4, "little")
    return bytes(data)


@pytest.mark.parametrize(("kind", "needed"), WINDOWS)
def test_a_file_with_a_large_window_is_decompressed_if_its_text_fits_in_memory(
    kind, needed, monkeypatch
) -> None:
    text = b"one two " * 2 * MIB
    small, large = with_large_window(kind, b"one "), with_large_window(kind, text)
    # There is less free memory than the window needs, but enough for the text.
    monkeypatch.setattr(window_guard, "free_memory", lambda: 200 * MIB)
    assert decompressed(io.BytesIO(small + large), kind).read() == b"one " + text
    # If memory runs low, the error says how much is needed.
    monkeypatch.setattr(window_guard, "free_memory", lambda: 20 * MIB)
    with pytest.raises(NotEnoughMemory, match=needed):
        decompressed(io.BytesIO(small + large), kind).read()


@pytest.mark.parametrize(("kind", "needed"), WINDOWS)
def test_a_failed_allocation_is_not_reported_as_corruption(kind, needed) -> None:
    command, data = [sys.executable, "-c", UNDER_RLIMIT, kind], with_large_window(kind, b"one")
    errors = subprocess.run(command, input=data, capture_output=True, check=False).stderr.decode()
    assert needed in errors
    assert "corrupt" not in errors


@pytest.mark.parametrize("size", [5, 300, 100_000])
def test_the_window_size_equals_the_content_size_if_a_zstd_frame_has_one_segment(size: int) -> None:
    assert window_size(zstd.compress(bytes(size))) == size


@pytest.mark.parametrize(
    ("controller", "limit", "usage", "prefix"),
    [("", "max", "current", ""), ("memory", "limit_in_bytes", "usage_in_bytes", "total_")],
)
def test_free_memory_is_capped_by_the_limit_of_a_parent_cgroup(
    tmp_path: Path, controller, limit, usage, prefix
):
    assert free_memory(tmp_path) == sys.maxsize
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/meminfo").write_text("MemAvailable:   8 kB\n")
    (tmp_path / "proc/self/cgroup").write_text(f"1:cpu:/\n0:{controller}:/parent/child\n")
    assert free_memory(tmp_path) == 8192
    # The parent cgroup has 100 unused bytes and 30 bytes of reclaimable page cache.
    parent = tmp_path / "sys/fs/cgroup" / controller / "parent"
    (parent / "child").mkdir(parents=True)
    (parent / f"child/memory.{limit}").write_text("max\n")
    (parent / f"memory.{limit}").write_text("1000\n")
    (parent / f"memory.{usage}").write_text("900\n")
    (parent / "memory.stat").write_text(f"{prefix}active_file 10\n{prefix}inactive_file 20\n")
    assert free_memory(tmp_path) == 130
