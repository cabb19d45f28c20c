"""Executes the commands of a runbook as they are written, each on the machine that its prompt names."""

import re

from commands import ROOT, run
from servers import on


def text_of(runbook: str) -> str:
    """Returns the English text under the heading `## RUNBOOK`, from whichever page has that heading."""
    pages = [page for page in (ROOT / "docs/runbooks").glob("*.md") if not page.name.endswith(".zh.md")]
    [text] = [text for page in pages for text in page.read_text().split("\n## ") if text.startswith(f"{runbook}\n")]
    return text


def follow(runbook, heading):
    """Runs one section. REQUEST stands for what an earlier command has asked to have approved."""
    sections = text_of(runbook).split("\n### ")
    [section] = [text for text in sections if re.match(rf"(\d+\. )?{re.escape(heading)}\n", text)]
    commands = re.findall(r"^([a-z0-9-]+)[#$] (.+)$", section, re.M)
    assert commands, f"{heading} in {runbook} has no commands"

    request = "REQUEST"
    for machine, template in commands:
        line = template.replace("REQUEST", request)
        print(f"{machine}$ {line}", flush=True)
        output = run("sh", "-c", line) if machine == "laptop" else on(machine, line)
        print(output, end="", flush=True)

        if found := re.search(r"must approve.* (\S+)$", output, re.M):
            request = found[1]
