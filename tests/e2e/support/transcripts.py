"""Replays the `console` blocks of the manual: `HOST$ COMMAND`, followed by what the command prints.

Every line that a page shows must be in the output, which may have further lines. `...` stands for any text.
Figures that depend on the machine or the moment may differ, and so may the width of columns.
"""
import re
import textwrap
import time

from cluster import REPO

TIME = r"\d{4}-\d\d-\d\d[T ][\d:]+Z?"
VARIABLE = re.compile("|".join([
    TIME,
    r"\b([0-9a-f]{32}|[0-9A-Z]{20})\b",
    r"\d+\.\d+\.\d+\.\d+(:\d+)?",
    r"\d+\.\d+\.\d+( \([\w-]+\))?",
    r"(?<=session\.)\d+",
    # A quantity, or the dash that stands for a missing one. A code such as 4+2 and a count of tolerated failures stay.
    r"(?<![^\s(])(\d+(\.\d+)?( ([KMGT]i)?B(/s)?| [mu]?s| min|%)?|-)(?![^\s,;:)]| of the)",
]))


def blocks(page, heading, language):
    """The fenced blocks of one language in a section or a subsection of a page."""
    text = (REPO / "docs" / page).read_text()
    marks = "##" if f"\n## {heading}\n" in text else "###"
    section = text.split(f"\n{marks} {heading}\n")[1].split("\n## ")[0].split(f"\n{marks} ")[0]
    return "".join(map(textwrap.dedent, re.findall(rf"^ *```{language}\n(.*?)^ *```", section, re.S | re.M)))


def steps(page, heading):
    """The host, the command and the shown lines of each prompt. The host is empty if the prompt names none."""
    _, *parts = re.split(r"^(\w?)\$ (.*)\n", blocks(page, heading, "console"), flags=re.M)
    assert parts, f"{page} has no prompts under {heading}"
    return [(host, command, shown.splitlines()) for host, command, shown in zip(parts[::3], parts[1::3], parts[2::3], strict=True)]


def shape(line):
    return " ".join(VARIABLE.sub("#", line).split())


def missing(shown, output):
    lines = [shape(line) for line in output.splitlines()]
    patterns = {line: ".*".join(map(re.escape, shape(line).split("..."))) for line in shown if line}
    return [line for line, pattern in patterns.items() if not any(re.fullmatch(pattern, found) for found in lines)]


def replay(page, heading, execute, repeat_seconds=0, blur=str):
    """Runs each command with `execute(host, command)`, and returns the last output.

    A command that only reads may be repeated until it matches. `blur` removes what else may differ, from the page and from the output.
    """
    for host, command, shown in steps(page, heading):
        end = time.monotonic() + repeat_seconds
        while lines := missing([blur(line) for line in shown], blur(output := execute(host, command))):
            assert time.monotonic() < end, f"{page} shows {lines} for `{command}`, but the output is:\n{output}"
            time.sleep(0.2)
        print(f"{host}$ {command}\n{output}", end="")
    return output
