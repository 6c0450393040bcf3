"""MkDocs hooks (mkdocs.yml). MkDocs runs in strict mode, so every warning fails the build."""

import logging
import re
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urljoin, urlsplit

log = logging.getLogger("mkdocs.hooks")


def on_nav(nav, config, files):
    """Reports pages that the navigation omits."""
    for file in files.documentation_pages():
        if file.page not in nav.pages:
            log.warning("%s is missing from nav in mkdocs.yml", file.src_uri)


def on_page_markdown(markdown, page, config, files):
    """Shows a YAML file's content below a line that consists of a link to it."""
    directory = Path(page.file.abs_src_path).parent

    def embed(link):
        return f"{link[0]}\n\n```yaml\n{(directory / link[1]).read_text()}```"

    return re.sub(r"(?m)^\[[^\]]+\]\(([\w-]+\.yaml)\)$", embed, markdown)


class Page(HTMLParser):
    """The anchors and links of a rendered page."""

    def __init__(self, path):
        super().__init__()
        self.anchors, self.links = set(), set()
        self.feed(path.read_text())

    def handle_starttag(self, tag, attrs):
        attrs = dict(attrs)
        self.anchors.add(attrs.get("id"))
        self.links.add(attrs.get("href") or attrs.get("src") or "")


def on_post_build(config):
    """Checks every internal link of the rendered site. MkDocs itself does not check anchors."""
    site = Path(config["site_dir"])
    pages = {path: Page(path) for path in site.rglob("index.html")}
    for path, page in pages.items():
        for link in page.links:
            url = urlsplit(urljoin(str(path), link))
            if url.scheme:
                continue
            target = Path(unquote(url.path))
            if target.is_dir():
                target /= "index.html"
            anchor = unquote(url.fragment)
            if not target.exists() or (anchor and anchor not in pages[target].anchors):
                log.warning("%s has a broken link: %s", path.relative_to(site), link)
