"""The Sphinx configuration of the manual. Build it with scripts/docs."""

import gc
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).with_name("_extensions")))
# Sphinx keeps most of its objects until the end, so frequent garbage collection only costs time.
gc.set_threshold(1_000_000)

project = "faultline"
extensions = ["myst_parser", "navigation", "option_targets"]

# Render the pages as GitHub does, including its anchors for headings.
myst_heading_anchors = 4
smartquotes = False
highlight_language = "none"

html_theme = "furo"
html_title = "faultline"
html_static_path = ["_static"]
html_css_files = ["site.css"]
html_js_files = ["search.js"]
html_show_copyright = False
html_copy_source = False
