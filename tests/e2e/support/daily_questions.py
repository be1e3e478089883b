"""Follows the manual's page of daily questions on the host of deploy/one-host.md."""
import re
import socket

from cluster import REPO

PAGE = "operate/daily-questions.md"
SCENE = """
holdfast bucket set home --keep-versions 7d --yes
holdfast key create contractor --bucket home > contractor.credentials
mkdir -m 777 /srv/files/site /srv/files/site/video /srv/files/site/reports
runuser -u www-data -- dd if=/dev/zero of=/srv/files/site/video/talk.mp4 bs=1M count=6 status=none
runuser -u www-data -- dd if=/dev/zero of=/srv/files/site/video/draft.mp4 bs=1M count=9 status=none
runuser -u nobody -- dd if=/dev/zero of=/srv/files/site/reports/q2.pdf bs=1K count=300 status=none
runuser -u nobody -- dd if=/dev/zero of=/srv/files/site/reports/q3.pdf bs=1K count=200 status=none
holdfast admin sync /srv/files
for _ in $(seq 300); do holdfast status --json | grep -q '"unfinished_files": *[1-9]' || break; sleep 0.2; done
runuser -u www-data -- rm -f /srv/files/site/video/draft.mp4 /srv/files/site/reports/q3.pdf
holdfast admin sync /srv/files
"""
# It ends when the file `busy` is removed, or after some minutes.
START_LOAD = """
touch busy
{ flock 9; for _ in $(seq 2000); do
  [ -e busy ] || break
  runuser -u www-data -- dd if=/dev/zero of=/srv/files/site/video/live bs=64K count=4 conv=fsync status=none
  sleep 0.05
done; } 9> load.lock > /dev/null 2>&1 < /dev/null &
"""
STOP_LOAD = "rm busy; flock load.lock true"


def blur(text):
    """Hides the host's name, the secret of a link, and the ids of versions."""
    text = re.sub(rf"(?m) ({re.escape(socket.gethostname())}|a)$", " HOST", text)
    return re.sub(r"#\w+:\w+|\b[0-9a-f]{16}\b", "ID", text)


def headings():
    return re.findall(r"^## (.*)", (REPO / "docs" / PAGE).read_text(), re.M)


def ask(questions, shell, replay):
    """`shell(script)` runs commands, and `replay(heading, repeat_seconds)` compares one section."""
    shell(SCENE)

    for heading in questions:
        if "slow" in heading:
            shell(START_LOAD)
        # A command that only reads may be repeated.
        replay(heading, 0 if heading.startswith("How do I") else 60)
        if "slow" in heading:
            shell(STOP_LOAD)
