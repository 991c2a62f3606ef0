"""The daemons of the sample firmware's captive portal. They load no Flask, so that they start quickly.

A login is a row of the shared table ``guest_login``. :mod:`.gate` makes kernel state of these rows on both gateways;
:mod:`.accounting` reports them to a RADIUS server from the active one.
"""
