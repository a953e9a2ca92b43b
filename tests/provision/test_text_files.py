"""Reading text files in the encodings that are common in text editors."""

from __future__ import annotations

from pathlib import Path

import pytest

from faultline_common.reporting.exit_codes import UsageError
from provision.files.text_files import parse_toml, read_credentials, read_text


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_every_unicode_encoding_and_line_ending_gives_the_same_text(
    encoding: str, newline: str, tmp_path: Path
) -> None:
    path = tmp_path / "saved.toml"
    path.write_bytes(f"# Höhe{newline}a = 1{newline}".encode(encoding))
    assert read_text(path) == "# Höhe\na = 1\n"


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        ("a = 1\n# Höhe".encode("cp1252"), "line 2: Byte 0xf6 .* UTF-8.* Save"),
        ("a = 1".encode("utf-16-le"), "line 1: .*NUL byte.* UTF-16"),
        ("a = 1".encode("utf-16")[:-1], "line 1: Byte 0x31 .* UTF-16.* Save"),
    ],
)
def test_a_decoding_error_is_reported_with_its_line_number(
    content: bytes, reason: str, tmp_path: Path
) -> None:
    path = tmp_path / "saved.toml"
    path.write_bytes(content)
    with pytest.raises(UsageError, match=f"{path}, {reason}"):
        read_text(path)


def test_an_invisible_character_is_escaped_in_a_toml_error_message() -> None:
    with pytest.raises(UsageError, match=r"x.toml .* line 2, column 4\): '\\xa0'$"):
        parse_toml("a = 1\nb =\xa01\n", "x.toml")


def test_comments_quotes_and_the_export_keyword_are_stripped_from_credentials(
    tmp_path: Path,
) -> None:
    path = tmp_path / "store.env"
    text = """
        # a comment
        PLAIN=a=b"c'd#e  # a comment
        export DOUBLE="two words # three"  # a comment
        SINGLE = '{"a": 1}'
        EMPTY=  # a comment
    """
    path.write_text(text, encoding="utf-8-sig")
    expected = 'PLAIN=a=b"c\'d#e\nDOUBLE=two words # three\nSINGLE={"a": 1}\nEMPTY=\n'
    assert read_credentials(path) == expected


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("[default]", "Expected NAME=VALUE"),
        ("KEY='hidden", ".*KEY.* closing quote"),
        ("KEY='hidden' word", ".*KEY.* closing quote"),
    ],
)
def test_malformed_credentials_are_refused_without_showing_the_secret(
    line: str, reason: str, tmp_path: Path
) -> None:
    path = tmp_path / "store.env"
    path.write_text(f"A=1\n{line}\n")
    with pytest.raises(UsageError, match=f"{path}, line 2: {reason}") as caught:
        read_credentials(path)
    assert "hidden" not in str(caught.value)
