"""Root asks the questions of operate/daily-questions.md on a new packaged host."""
from support import daily_questions
from support.systemd import deployments, site as sites
from support.systemd.site import Site

pytestmark = sites.MARKS
site, journals = sites.site, sites.journals

QUESTIONS = [
    "Is my data safe?", "How do I give a team a share?", "How big is this folder?", "Who fills the disks?", "Who deleted this file?",
    "Who makes it slow?", "How do I make a key expire?", "How do I give a partner a folder for a week?",
]


def test_the_daily_questions(site: Site) -> None:
    def compare(heading: str, repeat_seconds: int) -> None:
        site.replay(daily_questions.PAGE, heading, repeat_seconds, daily_questions.blur)

    daily_questions.ask(QUESTIONS, deployments.one_host(site), compare)
