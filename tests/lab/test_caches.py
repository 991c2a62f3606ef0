"""The manual's recipes for caches, on a real pair whose apps have three workers."""

import json
import sys
from functools import partial

import pytest
from flask_caching.backends import FileSystemCache

from sample_app.lab import Gateway, Lab, form, wait_for_roles

from ..support.waiting import within
from .hotel import needs_postgres, wait_until_in_step

pytestmark = [needs_postgres, pytest.mark.thorough]
WORKERS = 3
#: Asks until each worker has answered from its cache, and prints all answers.
VISITS = f"""
import json, urllib.request
from concurrent.futures import ThreadPoolExecutor
answers = []
with ThreadPoolExecutor(8) as pool:
    for _ in range(500):
        answers += pool.map(lambda _: json.load(urllib.request.urlopen("http://127.0.0.1/price")), range(8))
        if len({{each["worker"] for each in answers if each["is_cached"]}}) == {WORKERS}:
            break
print(json.dumps(answers))
"""


def execute(gateway: Gateway, statement: str) -> None:
    with gateway.postgres_in_place().connect() as connection:
        connection.execute("SET ROLE hsmx")
        connection.execute(statement)


def read_prices(gateway: Gateway) -> set[tuple[int, int]]:
    """Return what the workers serve from files and from their memory."""
    answers = json.loads(gateway.namespace.run(sys.executable, "-c", VISITS))
    assert len({each["worker"] for each in answers if each["is_cached"]}) == WORKERS
    return {tuple(each["prices"]) for each in answers}


def has_empty_cache(gateway: Gateway) -> bool:
    return not FileSystemCache(str(gateway.directory / "cache"), threshold=0).has("day")


def test_a_changed_price_is_served_after_each_failover() -> None:
    with Lab(app="tests.lab.caching_firmware:create_app", postgres=True) as lab:
        for gateway in lab.gateways:
            (cache := gateway.directory / "cache").mkdir()
            cache.chmod(0o777)  # the lab's hooks run as the agent's user
            gateway.environment |= {"CACHE_DIR": str(cache), "GUNICORN_CMD_ARGS": f"--workers {WORKERS}"}
            gateway.postgres_in_place().start()
            execute(gateway, "CREATE TABLE rate (id int PRIMARY KEY, price int); INSERT INTO rate VALUES (1, 5)")
        lab.start()
        assert read_prices(lab.b) == {(5, 5)}
        form(lab)
        wait_until_in_step(lab, lab.a)
        old = 5
        for active, new in ((lab.a, 9), (lab.b, 12), (lab.a, 15)):
            spare = lab.other(active)
            assert read_prices(active) == {(old, old)}
            execute(active, f"UPDATE rate SET price = {new}")
            assert read_prices(active) == {(old, old)}, "both caches are in use"
            active.call("failover")
            wait_for_roles(lab, spare)
            assert within(20, partial(has_empty_cache, spare))
            assert read_prices(spare) == {(new, new)}
            wait_until_in_step(lab, spare)
            old = new
