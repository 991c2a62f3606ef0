"""Notification targets, as the settings store them."""

from flask_hsmx_cluster.core.settings.notify import Target

SECRET = "topsecret"
MAIL = Target("night", "mail", "mail.example.com:2525", "user", SECRET, "tls", "g@example.com", ("a@example.com",))
HOOK = Target("noc", "webhook", "https://monitor.example.com/a?b=1", password=SECRET, fingerprint="ab" * 32)
LOG = Target("log", "syslog", "udp://[2001:db8::7]", enabled=False)
