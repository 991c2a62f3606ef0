"""Releases of one firmware."""

from dataclasses import replace

from flask_hsmx_cluster.upgrade.release import Directory, Release, Table

PLATE = Table("public", "plate", "local")
ROOM = Table("public", "room", "shared", columns=("id", "floor"), local=("note",), key=("id",))
PHOTOS = Directory("photos", "/srv/photos")
FORMER = Release("1.0", "0.12.0", (PLATE, ROOM))
PLAIN = replace(FORMER, firmware="2.0")
SHARING = replace(PLAIN, tables=(replace(PLATE, kind="shared"), ROOM), directories=(PHOTOS,))
#: Only its declarations tell it from the former one.
UNNAMED_SHARING = replace(SHARING, firmware="1.0")
