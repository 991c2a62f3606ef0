"""Apply again runs none of the host's code as a superuser."""

from contextlib import closing

from flask_hsmx_cluster.replication.postgres.connections import connect
from flask_hsmx_cluster.replication.resync.rejoin import rejoin

from .conftest import Pair
from .host_code import EVERY_KIND, SCOPE, HostCodeLog
from .hosted import HostSchemaPair
from .quarantines import Quarantine

#: A reapply only fires triggers that merely validate and call no volatile function such as ``note()``.
CHECKING = """
CREATE FUNCTION positive() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    RAISE LOG 'spy: % by %', TG_ARGV[0], current_user;
    IF NEW.price < 0 THEN RAISE 'negative'; END IF;
    RETURN NEW;
END $$;
CREATE TRIGGER now BEFORE INSERT ON sale FOR EACH ROW EXECUTE FUNCTION positive('checking');
CREATE CONSTRAINT TRIGGER later AFTER INSERT ON sale INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION positive('checking_later');
"""


def test_host_code_never_runs_as_superuser_when_quarantined_changes_are_reapplied(pair: Pair) -> None:
    spied = HostCodeLog(pair)
    with closing(HostSchemaPair(pair, EVERY_KIND + CHECKING, SCOPE)) as both:
        a = both.a
        b = both.b
        both.settle(a, b)
        fork = both.promote(b, a)
        both.app(a, "INSERT INTO sale (id, price) VALUES (50, 5); UPDATE sale SET price = 7 WHERE id = 1")
        both.app(a, "INSERT INTO visit VALUES ('sad', '{1}', 'a'); INSERT INTO usage VALUES (1, 'wan')")
        with connect(both.conninfo(b)) as peer:
            rejoin(both.between(a, peer, b), both.scope, fork)
        spied.kinds()

        quarantine = Quarantine(both)
        quarantine.do("reapply")
        assert quarantine.states() == {"reapplied": 4}
        assert spied.kinds() >= {"domain", "element", "operator", "default", "generated", "index", "partition"} | {
            "checking",
            "checking_later",
        }
