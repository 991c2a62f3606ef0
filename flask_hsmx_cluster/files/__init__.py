"""File replication: the passive gateway keeps a copy of the directories that the host app declares, by rsync.

The code runs in two processes. The agent decides what to copy and talks to the peer: begin with :mod:`.manager`. Its
child, the files worker, watches the directories and runs rsync: begin with :mod:`.worker`.

The agent's parts are in ``control/``. The worker's are in ``tracking/`` and ``copying/``, which build on ``transport/``
and ``disk/``.

These words are used throughout, beside those of the manual's glossary:

- A *tree* is one declared directory with all that it contains. Its *digest* is a hash of its files' names and contents.
- A *pass* is one round of copying. A *full pass* compares the whole tree, and a *scoped pass* only some paths with all
  that is inside them, its *scope*. Any other copies only some named files.
- A *pull* is a pass of the passive gateway. It makes the local tree a copy of the active gateway's.
- A *term* is one period in which a gateway is active. Its *own changes* are those that the peer has not copied yet.
- After a failover, the former active gateway *offers* its own changes, and the new one merges them in by a *fetch*.
- The *archive* keeps each file that a pass has replaced or deleted, unless the peer had that version too.
"""
