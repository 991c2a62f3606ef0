"""The languages of pages, alarms, events and e-mails, each in a gettext file."""

LANGUAGES = ("en", "de", "fr", "nl")
