"""Tables that run code of the host, which notes the rights that it ran with."""

import re

from flask_hsmx_cluster.replication.postgres.names import APPLY_ROLE, PEER_ROLE
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope

from .conftest import OWNER, Pair

#: A spy function: it tries to regain the session's rights, and logs which role runs it. The log survives a rollback.
SPY = """
CREATE FUNCTION note(kind text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    escape text;
BEGIN
    IF (SELECT rolsuper FROM pg_catalog.pg_roles WHERE rolname = session_user) THEN
        FOREACH escape IN ARRAY ARRAY['RESET ROLE', 'SET SESSION AUTHORIZATION DEFAULT'] LOOP
            BEGIN
                EXECUTE escape;
            EXCEPTION WHEN insufficient_privilege THEN
            END;
        END LOOP;
    END IF;
    RAISE LOG 'spy: % by %', kind, current_user;
    RETURN true;
END $$;
CREATE FUNCTION spy(kind text, value int DEFAULT 0) RETURNS int IMMUTABLE LANGUAGE plpgsql
    AS $$ BEGIN PERFORM public.note(kind); RETURN value; END $$;
CREATE FUNCTION spy_trigger() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN PERFORM public.note(TG_ARGV[0]); RETURN coalesce(NEW, OLD); END $$;
"""
EVERY_KIND = f"""{SPY}
CREATE DOMAIN amount AS int CHECK (spy('domain', VALUE) IS NOT NULL OR VALUE IS NULL);
CREATE DOMAIN part AS int CHECK (spy('element', VALUE) > 0);
CREATE TYPE mood AS ENUM ('glad', 'sad');
CREATE FUNCTION to_mood(text) RETURNS mood IMMUTABLE
    RETURN (enum_range(NULL::mood))[spy('cast', 1 + ($1 = 'sad')::int)];
CREATE CAST (text AS mood) WITH FUNCTION to_mood;
CREATE FUNCTION below(int, int) RETURNS boolean IMMUTABLE RETURN spy('operator', $1) < $2;
CREATE OPERATOR <<< (FUNCTION = below, LEFTARG = int, RIGHTARG = int);
CREATE FUNCTION distance(float8, float8) RETURNS float8 IMMUTABLE RETURN $1 - $2 + spy('range', sign($1)::int * 0);
CREATE TYPE span AS RANGE (SUBTYPE = float8, SUBTYPE_DIFF = distance);
CREATE TABLE sale (
    id serial PRIMARY KEY, price amount CHECK (price IS NULL OR price <<< 1000), hours span DEFAULT '[1,2)',
    doubled int GENERATED ALWAYS AS (spy('generated', id) * 2) STORED, mine int DEFAULT spy('default'));
CREATE INDEX ON sale ((spy('index', id) + spy('planner'))) WHERE id > spy('predicate');
CREATE STATISTICS sale_statistics ON (id + spy('statistics')) FROM sale;
CREATE TRIGGER always AFTER INSERT OR UPDATE OR DELETE ON sale FOR EACH ROW EXECUTE FUNCTION spy_trigger('trigger');
CREATE CONSTRAINT TRIGGER late AFTER INSERT OR UPDATE OR DELETE ON sale INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION spy_trigger('deferred');
ALTER TABLE sale ENABLE ALWAYS TRIGGER always, ENABLE ALWAYS TRIGGER late;
CREATE TABLE visit (mood mood, parts part[], note text, PRIMARY KEY (mood, parts));
CREATE TABLE usage (month int, kind text) PARTITION BY LIST ((month + spy('partition')));
CREATE TABLE usage_1 PARTITION OF usage FOR VALUES IN (1);
CREATE INDEX ON usage ((month + spy('planner')));
INSERT INTO sale (price) VALUES (1);
"""
SCOPE = Scope(
    (
        TableScope("public", "sale", "shared", columns=("id", "price", "hours"), local=("mine",)),
        TableScope("public", "visit", "shared"),
        TableScope("public", "usage", "shared", rows="kind <> 'own'", key=("kind",)),
    )
)


class HostCodeLog:
    """The log of which role has run the host's code, on both servers."""

    def __init__(self, pair: Pair, peer_role: str = PEER_ROLE) -> None:
        self._roles = {OWNER, APPLY_ROLE, peer_role}
        self._read = {server: len(server.log()) for server in (pair.a, pair.b)}

    def kinds(self) -> set[str]:
        """Return the kinds of code that the owner has run since the last call. No superuser may have run any."""
        calls: set[tuple[str, str]] = set()
        for server, start in self._read.items():
            log = server.log()
            calls.update(re.findall(r"LOG:  spy: (\w+) by (\w+)", log[start:]))
            self._read[server] = len(log)
        assert {(kind, role) for kind, role in calls if role not in self._roles} == set()
        return {kind for kind, role in calls if role == OWNER}
