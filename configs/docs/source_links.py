"""A MkDocs hook that makes the pages of ``specs/`` work both in the repository and as a site."""

import posixpath
import re

_LINK = re.compile(r"\[([^\]]*)\]\((\.\./[^)\s]+)\)")


def on_page_markdown(markdown, page, **_):
    """Replace links to source files by their text, and rank design pages lower in the search.

    The site has no source files. ``tests/docs/test_documents.py`` checks those links instead.
    """
    path = page.file.src_uri
    if path.startswith("design/"):
        page.meta["search"] = {"boost": 0.1}

    def unlink(link):
        target = posixpath.normpath(posixpath.join(posixpath.dirname(path), link[2]))
        return link[1] if target.startswith("../") else link[0]

    return _LINK.sub(unlink, markdown)
