"""Large windows are supported, and only bad data is reported as corruption."""

import io
import lzma
import subprocess
import sys
import zlib

import pytest

from wc.inputs.decompress import DECOMPRESSORS, decompressed, zstd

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


@pytest.mark.parametrize("kind", ["zstd", "xz"])
def test_a_file_with_a_large_window_is_decompressed(kind) -> None:
    assert decompressed(io.BytesIO(with_large_window(kind, b"one")), kind).read() == b"one"


@pytest.mark.parametrize("kind", ["zstd", "xz"])
def test_a_failed_allocation_is_not_reported_as_corruption(kind) -> None:
    command, data = [sys.executable, "-c", UNDER_RLIMIT, kind], with_large_window(kind, b"one")
    errors = subprocess.run(command, input=data, capture_output=True, check=False).stderr.decode()
    assert "not enough memory to decompress" in errors
    assert "corrupt" not in errors


@pytest.mark.parametrize("kind", DECOMPRESSORS)
def test_a_failed_read_is_not_reported_as_corruption(kind) -> None:
    class Disconnected(io.BytesIO):
        def read(self, _size):
            raise OSError("The connection was lost.")

    with pytest.raises(OSError, match="connection was lost"):
        decompressed(Disconnected(), kind).read()
