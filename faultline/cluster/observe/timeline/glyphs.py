"""Draw users' text legibly, even in a script that matplotlib's own font lacks.

Such a character is taken from another installed font. If there is none, a PNG image shows its
escape sequence, because a row of empty boxes would make all values look alike. A web page keeps the
character, since the browser has its own fonts.
"""

from __future__ import annotations

import logging
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache

from matplotlib.figure import Figure
from matplotlib.font_manager import FontProperties, findfont, fontManager, get_font
from matplotlib.text import Text
from matplotlib.ticker import FixedFormatter, FuncFormatter

#: The font that comes with matplotlib, which is tried first.
DEFAULT_FAMILY = "DejaVu Sans"
#: These fonts have a placeholder for every character, or put symbols in the places of letters.
_UNSUITABLE = ("Last Resort", "cm")


def drawable(text: str) -> str:
    r"""Replace each character that no installed font has with an escape, such as \u65e5."""
    if text.isascii() and text.isprintable():
        return text
    return "".join(map(_drawable_character, text))


def _drawable_character(character: str) -> str:
    if character == "\n" or _family_with(character):
        return character
    return character.encode("unicode_escape").decode()


@cache
def _family_with(character: str) -> str:
    """Return the name of a font family that has a character, or "" if there is none."""
    for family in _families():
        with suppress(OSError, RuntimeError, ValueError), _without_font_notices():  # it is broken
            if all(_has_glyph(family, weight, character) for weight in ("normal", "bold")):
                return family
    return ""


def _has_glyph(family: str, weight: str, character: str) -> bool:
    file = findfont(FontProperties(family=[family], weight=weight), fallback_to_default=False)
    return bool(get_font(file).get_char_index(ord(character)))


@cache
def _families() -> list[str]:
    names = {font.name for font in fontManager.ttflist if not font.name.startswith(_UNSUITABLE)}
    return sorted(names, key=lambda name: (name != DEFAULT_FAMILY, "Sans" not in name, name))


@contextmanager
def legible_text(figure: Figure) -> Iterator[None]:
    """Make all of a figure's text drawable as pixels or outlines. Save the figure in the block."""
    for axes in figure.axes:
        for axis in (axes.xaxis, axes.yaxis):
            formatter = axis.get_major_formatter()
            # These labels are set again whenever the figure is drawn.
            if isinstance(formatter, FixedFormatter | FuncFormatter):
                axis.set_major_formatter(_drawable_formatter(formatter))
                axis.get_ticklabels()

    for text in figure.findobj(Text):
        text.set_text(drawable(text.get_text()))
        fallbacks = {_family_with(letter) for letter in text.get_text() if not letter.isascii()}
        text.set_fontfamily([*text.get_fontfamily(), *sorted(fallbacks)])

    with _without_font_notices():
        yield


def _drawable_formatter(formatter: FixedFormatter | FuncFormatter) -> FuncFormatter:
    return FuncFormatter(lambda value, position: drawable(formatter(value, position)))


@contextmanager
def text_for_other_fonts() -> Iterator[None]:
    """Ignore missing characters while saving an SVG image that keeps its text as text."""
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", r"Glyph \d+ .*missing from", UserWarning)
        warnings.filterwarnings("ignore", "Matplotlib currently does not support", UserWarning)
        yield


@contextmanager
def _without_font_notices() -> Iterator[None]:
    """Keep matplotlib from reporting that a font has no bold or normal weight."""
    log = logging.getLogger("matplotlib.font_manager")
    level = log.level
    log.setLevel(logging.ERROR)
    try:
        yield
    finally:
        log.setLevel(level)
