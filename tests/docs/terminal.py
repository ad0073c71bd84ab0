"""Runs an example as a reader does, and compares its output with the page's.

A page shows only what a reader types and sees. The waits, redirections and filters that a test needs are here.
"""

import dataclasses
import re
import time

import readme

# A command that only reads may lag behind the previous one, so it is repeated until its output matches.
READ_ONLY = re.compile(r"ratequeue (stats|top|doctor|tail|cluster status|lease list|resource usage|usage --by)\b.*\n")
CATCH_UP_S = 30
# The binary's messages on standard error. A page that shows one expects it, and allows the command to fail.
MESSAGE = re.compile(r"^ratequeue: ", re.MULTILINE)

# `tail` never ends, and misses the events before it has connected.
TAIL = re.compile(r"ratequeue tail (\S+)\n")
TAIL_OF_ONE_LEASE = r"""wait
ratequeue tail \1 > events &
until grep -A1 granted events | grep released > /dev/null; do ratequeue acquire \1 -- true; done
kill $!
grep -m1 -A1 granted events
"""

# These columns and words depend on timing, or on the outcome of an election.
VARYING_COLUMNS = {
    *("OLDEST", "GRANTED/S", "RELEASED/S", "REJECTED/S", "WAIT P50", "P99", "WAIT P99"),
    *("WAITED", "EXPIRES IN", "RESETS IN", "RECORDED", "AT (UTC)"),
    *("ROLE", "LEADER", "TERM", "LOG", "APPLIED"),
}
VARYING_WORDS = re.compile(r"[\d.]+/s\b|\b[\d:]{8}\.\d{3}Z|(?<=\bleader )\d+|(?<=\btoken )\d+")
# `doctor` describes the machine too, which may be busy. This matches a finding and its advice.
MACHINE_FINDING = re.compile(
    r"^(\w+ +(disks|clocks|links|open files)  |warning .* is unhealthy: ).*\n( +-> .*\n)?", re.MULTILINE
)


def mask(output: str) -> str:
    """Replaces everything that may differ between two runs."""
    lines, titles = [], []
    for line in MACHINE_FINDING.sub("", output).splitlines():
        cells = re.split(r" {2,}", line.strip())
        if line.isupper() and cells[0].isalpha():
            titles = cells
        elif len(cells) == len(titles):
            varying = VARYING_COLUMNS
            if {"RECORDED", "SHARE"} & set(titles):
                # These counts omit the seconds in which the node was stalled.
                varying = varying | {"GRANTED", "LOAD", "SHARE"}
            cells = ["*" if title in varying else cell for title, cell in zip(titles, cells, strict=True)]
        lines.append("  ".join(cells))
    return VARYING_WORDS.sub("*", "\n".join(lines))


def run(shell: readme.Shell, block: readme.Block, shown: readme.Block | None) -> str:
    """Runs a block and returns its output. Raises `readme.Wrong` if that is not the output in `shown`."""
    if shown is None:
        return shell.run(block)
    is_read_only = block.kind == "sh" and READ_ONLY.fullmatch(block.text) is not None
    if block.kind == "sh" and MESSAGE.search(shown.text):
        block = dataclasses.replace(block, text=f"{{\n{block.text}}} 2>&1 || true\n")
    elif is_read_only:
        block = dataclasses.replace(block, text=f"{{\n{TAIL.sub(TAIL_OF_ONE_LEASE, block.text)}}} || true\n")

    deadline = time.monotonic() + (CATCH_UP_S if is_read_only else 0)
    while True:
        output = shell.run(block)
        try:
            readme.check(dataclasses.replace(shown, text=mask(shown.text)), mask(output))
        except readme.Wrong:
            if time.monotonic() > deadline:
                raise readme.Wrong(f"it shows\n\n{shown.text}\nbut this was printed\n\n{output.strip()}") from None
            time.sleep(0.2)
        else:
            return output
