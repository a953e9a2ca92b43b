"""Text that matplotlib's own font cannot draw."""

import warnings
from io import BytesIO

from matplotlib.figure import Figure

from faultline.cluster.observe.timeline.glyphs import legible_text

#: DejaVu Sans lacks this character, but the STIX fonts that come with matplotlib have it.
IN_ANOTHER_FONT = "\N{CIRCLED LATIN CAPITAL LETTER A}"
#: Unicode will never assign this one.
IN_NO_FONT = "\ufdd0"


def test_a_character_is_taken_from_another_font_or_else_escaped(caplog):
    text = f"é {IN_ANOTHER_FONT} {IN_NO_FONT}"
    figure = Figure()
    axes = figure.subplots()
    title = axes.set_title(text, weight="bold")
    axes.set_yticks([0], labels=[text])

    with warnings.catch_warnings(action="error"), legible_text(figure):
        figure.savefig(BytesIO())

    (label,) = axes.get_yticklabels()
    assert title.get_text() == label.get_text() == f"é {IN_ANOTHER_FONT} \\ufdd0"
    assert not caplog.records
