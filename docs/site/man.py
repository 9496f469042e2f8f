#!/usr/bin/env python3
"""Prints a manual page as Markdown: docs/site/man.py docs/man/hastmon.8

mandoc parses the page. Its own Markdown has no links, and no anchor for a keyword or command, so this script converts its HTML instead.
"""

import re
import subprocess
import sys
import textwrap
from itertools import pairwise
from pathlib import Path
from xml.etree.ElementTree import Element, fromstring

BLOCKS = {"section", "div", "p", "pre", "h1", "h2", "dl", "ul", "ol", "table"}
INSTALLED_GUIDES = "/usr/share/doc/hastmon/docs/"


def plain(element: Element) -> str:
    return " ".join("".join(element.itertext()).split())


def escape(text: str | None) -> str:
    return re.sub(r"([\\`*<\[\]|$~])", r"\\\1", text or "")


def anchor(heading: str) -> str:
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def span(element: Element) -> str:
    """Converts an element within a paragraph."""
    text, kind = plain(element), element.get("class")
    if kind == "Xr" and text.startswith("hastmon"):
        return f"[{text}]({element.get('href')})"
    if kind == "Sx":
        return f"[{text}]({element.get('page', '')}#{anchor(text)})"
    if kind == "Pa" and text.startswith(INSTALLED_GUIDES):
        return f"[{text}](../{text.removeprefix(INSTALLED_GUIDES)})"
    if element.tag == "code" or kind == "Pa":
        return f"`{text}`"
    if element.tag in ("var", "i"):
        return f"*{escape(text)}*"
    if element.tag == "b":
        return f"**{escape(text)}**"
    return escape(element.text) + "".join(span(child) + escape(child.tail) for child in element)


def paragraph(text: str) -> str:
    """Joins lines and adjacent pieces of code, and drops the quotes around code."""
    return " ".join(text.split()).replace("\u2018`", "`").replace("`\u2019", "`").replace("``", "")


def contents(element: Element, level: int | None) -> str:
    """Converts the children of an element. `level` is that of the last heading, or None within a list."""
    blocks, text = [], escape(element.text)
    for child in element:
        if child.tag in BLOCKS:
            blocks += [paragraph(text), block(child, level)]
            text = ""
        else:
            text += span(child)
        text += escape(child.tail)
    return "\n\n".join(filter(None, [*blocks, paragraph(text)]))


def item(marker: str, text: str) -> str:
    return marker + textwrap.indent(text, " " * len(marker)).lstrip()


def entry(term: Element, description: Element, level: int | None) -> str:
    """A keyword or command gets a heading, so that links and the search lead to it. Other terms become list items."""
    synopsis, text = paragraph(span(term)), contents(description, None)
    if level is None or term.find(".//code[@class='Ic']") is None:
        return item("- ", f"{synopsis}: {text}" if text else synopsis)
    # The title ends before the first argument, optional word or choice.
    title = re.split(r" ?[*{]| \\\[| \S+ \\\|", synopsis)[0].replace("`", "")
    return f"{'#' * (level + 1)} `{title}`\n\n> {synopsis}\n\n{text}"


def block(element: Element, level: int | None) -> str:
    if element.tag == "section":
        return contents(element, 2 if element.get("class") == "Sh" else 3)
    if element.tag in ("h1", "h2"):
        return f"{'##' if element.tag == 'h1' else '###'} {plain(element)}"
    if element.tag == "pre":
        return f"```text\n{''.join(element.itertext())}\n```"
    if element.tag == "dl":
        return "\n\n".join(entry(term, text, level) for term, text in zip(element[::2], element[1::2], strict=True))
    if element.tag in ("ul", "ol"):
        return "\n".join(item("- " if element.tag == "ul" else "1. ", contents(child, None)) for child in element)
    if element.get("class") == "Bl-column":
        head, *rows = ("| " + " | ".join(contents(cell, None) for cell in row) + " |" for row in element)
        return "\n".join([head, "|---" * len(element[0]) + "|", *rows])
    return contents(element, level)


def resolve_sections(page: Element) -> None:
    """In "LEASE in hastmon(8)", the section is on that other page."""
    for parent in page.iter():
        for section, other in pairwise(parent):
            if (section.get("class"), (section.tail or "").strip(), other.get("class")) == ("Sx", "in", "Xr"):
                section.set("page", other.get("href", ""))


def main() -> None:
    source = Path(sys.argv[1])
    html = subprocess.check_output(["mandoc", "-T", "html", "-O", "fragment,man=%N.%S.md", source], text=True)
    _header, page, _footer = fromstring(f"<page>{html}</page>")
    resolve_sections(page)
    for command in page.findall("section/h1[@id='COMMANDS']/../section/dl/dt//code[@class='Cm']"):
        command.set("class", "Ic")  # as a keyword has
    print(f"<!-- Do not edit: docs/site/build writes this file from {source.name}. -->\n")
    print(f"# {source.stem}({source.suffix[1:]})\n\n{contents(page, 1)}")


if __name__ == "__main__":
    main()
