"""Which of the host's triggers may fire when a transaction is applied again."""

import pytest

from flask_hsmx_cluster.quarantine.checking_triggers import is_validation_only_trigger


@pytest.mark.parametrize(
    "body",
    [
        "IF NEW.code = 'x' THEN RAISE EXCEPTION 'cannot insert'; END IF; RETURN NEW;",
        "IF TG_OP = 'UPDATE' THEN ASSERT NEW.cents >= 0; END IF; RETURN COALESCE(NEW, OLD);",
        "PERFORM FROM room FOR UPDATE; -- don't delete\nIF found THEN RETURN NULL; END IF; RETURN NEW;",
    ],
)
def test_a_trigger_that_only_checks_is_recognised(body: str) -> None:
    assert is_validation_only_trigger(f"BEGIN {body} END")


@pytest.mark.parametrize(
    "body",
    [
        "INSERT INTO charge VALUES (1); RAISE 'no';",
        "IF true THEN NEW.version = 1; END IF; RETURN NEW;",
        "SELECT 1 INTO NEW.version; RETURN NEW;",
        "SELECT 1, 2 INTO other, NEW.version; RETURN NEW;",
        '"new".version := 1; RETURN NEW;',
        "count_up.NEW.version := 1; RETURN NEW;",
        "FOR NEW IN TABLE room LOOP END LOOP; RETURN NEW;",
        "NEW := OLD; RETURN NEW;",
        "copy := NEW; RETURN copy;",
        "RETURN OLD #= hstore('a', 'b');",
        "EXECUTE 'DELETE FROM charge'; RETURN NEW;",
        "PERFORM pg_notify('sold', ''); RETURN NEW;",
        "RAISE NOTICE '--'; UPDATE room SET cents = 1;\nRETURN NEW;",
        "RAISE NOTICE E'it\\'s'; UPDATE room SET name = 'x'; RETURN NEW;",
        "RAISE NOTICE $q$it's$q$; UPDATE room SET name = 'x'; RETURN NEW;",
    ],
)
def test_trigger_with_possible_side_effects_is_not_check_only(body: str) -> None:
    assert not is_validation_only_trigger(f"BEGIN {body} END")
