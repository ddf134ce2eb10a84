"""Sphinx settings. Build the site with ``sphinx-build -W docs build/site``.

The pages are plain Markdown, so that they read the same on GitHub. The extensions in ``_sphinx``
add what only the site has: the sidebar, the generated reference, and a page for each example.
"""

import sys
from importlib import metadata
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent / "_sphinx"))

project = "flowactor"
release = metadata.version("flowactor")

extensions = [
    "myst_parser",
    "sphinx.ext.autodoc",
    "sphinx.ext.napoleon",
    "sphinx_click",
    "sphinx_copybutton",
    "generated_reference",
    "plain_markdown",
]
exclude_patterns = ["_sphinx"]

myst_heading_anchors = 4  # the same anchors as on GitHub, so links to them are checked
smartquotes = False  # they would turn --option into a dash
highlight_language = "none"

autodoc_member_order = "bysource"
autodoc_preserve_defaults = True
napoleon_use_ivar = True
maximum_signature_line_length = 80
add_module_names = False
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = f"flowactor {release}"
html_static_path = ["_sphinx/static"]
html_css_files = ["site.css"]
html_js_files = ["site.js"]
html_search_scorer = str(Path(__file__).parent / "_sphinx" / "search_scorer.js")
html_copy_source = False
html_show_copyright = False
copybutton_exclude = ".linenos, .gp, .go"  # prompts and output
