"""Notifications of alarms and events, by e-mail, syslog and webhook."""
