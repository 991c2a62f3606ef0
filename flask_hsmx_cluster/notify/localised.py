"""The layout of e-mails and chat messages. Only the sending process loads it, because it needs the catalogues."""

from datetime import datetime

from ..core.i18n.sentence import Sentence
from ..core.i18n.translations.catalog import Translator
from .message import Layout, Notice


class LocalisedLayout(Layout):
    """Formats a message for human readers, in the configured language and the local time zone.

    The text also includes each alarm's key, the user who caused an event, and a link to the status page.
    """

    labels = {
        "raised": Sentence("ALARM"),
        "reminder": Sentence("REMINDER"),
        "over": Sentence("CLEARED"),
        "passed": Sentence("RAISED AND CLEARED"),
        "event": Sentence("EVENT"),
        "test": Sentence("TEST"),
    }

    def translate(self, text: str) -> str:
        return Translator(self.message.language).gettext(text)

    def time(self, iso: str) -> str:
        try:
            return Translator(self.message.language).format_time(datetime.fromisoformat(iso).astimezone(), "seconds")
        except ValueError, OverflowError, OSError:  # an invalid time from the peer
            return iso

    def paragraph(self, notice: Notice) -> list[str]:
        lines = super().paragraph(notice)
        if notice.user:
            lines.append(Sentence("User: %(user)s", user=notice.user))
        if notice.kind != "test":
            lines.append(Sentence("Key: %(name)s", name=notice.key))
        return lines

    def footer(self) -> list[str]:
        lines = super().footer()
        if self.message.link:
            lines.append(Sentence("Status page: %(link)s", link=self.message.link))
        return lines
