"""What is shared: as the page and the command line show it, and as the agent receives it."""

import json
import re
from html import unescape
from typing import Any

import pytest
from click.testing import Result
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import Column, Computed, ForeignKey, Integer, MetaData, String, Table, create_engine

from flask_hsmx_cluster import ConfigError, HSMXCluster, Local, Shared
from flask_hsmx_cluster.core.agent_config import AgentConfig
from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.extension import agent_config
from flask_hsmx_cluster.replication.scope.rules import INHERITED
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope

from .conftest import PREFIX
from .real_agent import RealAgent

URL = "postgresql+psycopg://hsmx:secret@db/hsmx"


@pytest.fixture
def metadata() -> MetaData:
    metadata = MetaData()
    Table(
        "voucher",
        metadata,
        Column("id", Integer, primary_key=True),
        Column("code", String(14)),
        Column("length", Integer, Computed("length(code)")),
        Column("seen", Integer, info={"cluster": "local"}),
        info={"cluster": Shared(why="a voucher is good on <both>")},
    )
    Table("interface", metadata, Column("kind", String(8), primary_key=True), Column("id", Integer, primary_key=True))
    Table(
        "port_address",
        metadata,
        Column("port", String(15), primary_key=True),
        Column("own", String(49)),
        Column("other", String(49)),
        info={"cluster": Shared(mirrored=(("own", "other"),))},
    )
    Table("log", metadata, Column("id", Integer, primary_key=True), info={"cluster": "bulk"})
    Table("licence", metadata, Column("id", Integer, primary_key=True))
    Table("guest", metadata, Column("id", Integer, primary_key=True), Column("log_id", ForeignKey("log.id")))
    return metadata


def options(metadata: MetaData | None, **more: Any) -> dict[str, Any]:
    return {"db": create_engine(URL), "metadata": metadata, "scope": {"radius.nas": "bulk"}, **more}


def run(app: Flask, *arguments: str) -> Result:
    return app.test_cli_runner().invoke(args=["cluster", "coverage", *arguments])


def test_replication_coverage_page_lists_each_table_and_field_with_a_reason(make_app: Any, metadata: MetaData) -> None:
    text = make_app(**options(metadata)).test_client().get(PREFIX + "/coverage").text  # no agent runs
    for table in metadata.tables.values():
        assert f">{table.name}</h2>" in text
        for column in table.columns:
            assert column.name in text
    for expected in (
        "a voucher is good on &lt;both&gt;",
        "kind &lt;&gt; &#39;wan&#39;",
        "rule: a licence belongs to one gateway",
        "not declared",
        "radius.nas",
        "bulk: shared, may lag",
        "swapped between the gateways",
        "stored as other on the other gateway",
        "computed by each gateway",
        "declared local: each gateway has its own value",
        "4 shared, 2 bulk, 1 local; 1 of them not declared",
        "is a bulk table and may lag behind",
        "its columns are not listed",
    ):
        assert expected in text
    assert "not PostgreSQL" not in text
    assert "secret" not in text


@pytest.mark.slow
def test_coverage_report_includes_the_tables_that_the_running_agent_replicates(
    make_app: Any, standalone: RealAgent, metadata: MetaData
) -> None:
    Table("licenses", metadata, Column("id", Integer, primary_key=True))
    app = make_app(**options(metadata, scope={"kea.*": "shared"}))

    def kinds() -> dict[str, str]:
        return {table["name"]: table["kind"] for table in json.loads(run(app, "--json").output)["tables"]}

    standalone.dictate(scope=RequestRefused("This gateway's database has not been prepared."))
    assert {("kea.*", "shared"), ("public.licenses", "local")} <= kinds().items()
    running = Scope((TableScope("kea", "lease4", "shared"), TableScope("public", "licenses", "shared", why=INHERITED)))
    standalone.dictate(scope={"scope": running.to_json(), "others": [["public", "made_by_hand"], ["kea", "lease4"]]})
    assert kinds()["public.made_by_hand"] == "local"
    assert {("kea.lease4", "shared"), ("public.licenses", "shared"), ("public.licence", "local")} <= kinds().items()
    assert "this pair has shared it so far" in app.test_client().get(PREFIX + "/coverage").text


def test_configuration_selects_which_network_interfaces_are_not_replicated(make_app: Any, metadata: MetaData) -> None:
    app = make_app(**options(metadata), HSMX_CLUSTER_LOCAL_INTERFACES="lan")
    assert "kind &lt;&gt; &#39;lan&#39;" in app.test_client().get(PREFIX + "/coverage").text
    with app.app_context():
        table = Scope.from_json(agent_config().scope).find("public", "interface")
    assert table is not None
    assert table.rows == "kind <> 'lan'"
    with pytest.raises(ConfigError, match="HSMX_CLUSTER_LOCAL_INTERFACES"):
        make_app(HSMX_CLUSTER_LOCAL_INTERFACES="both")


@pytest.mark.slow
def test_the_settings_page_links_to_the_coverage_page(client: Any, paired: RealAgent) -> None:
    assert f'href="{PREFIX}/coverage"' in client.get(PREFIX + "/").text
    assert "This firmware declares no tables." in client.get(PREFIX + "/coverage").text


def test_the_coverage_page_needs_the_view_permission(make_app: Any) -> None:
    for permission, code in ((lambda action: action == "view", 200), (lambda action: False, 403)):
        assert make_app(permission=permission).test_client().get(PREFIX + "/coverage").status_code == code


def test_coverage_command_prints_the_replication_coverage_report(make_app: Any, metadata: MetaData) -> None:
    app = make_app(**options(metadata))
    text = run(app).stdout
    assert "⇄ public.voucher: shared (declared: a voucher is good on <both>)" in text
    assert "⇄ public.interface: shared – rows: kind <> 'wan' (rule:" in text
    assert "    ⌂ seen: local: each gateway has its own (declared local: each gateway has its own value)" in text
    assert "    ⇄ kind: shared, key" in text
    assert "! Table public.guest, log_id:" in text
    report = json.loads(run(app, "--json").stdout)
    assert report["counts"] == {"shared": 4, "bulk": 2, "local": 1, "not_declared": 1}
    assert report["replicable"] is True
    voucher = next(table for table in report["tables"] if table["name"] == "public.voucher")
    assert [(field["name"], field["kind"], field["key"]) for field in voucher["fields"]] == [
        ("id", "shared", True),
        ("code", "shared", False),
        ("length", "computed", False),
        ("seen", "local", False),
    ]


def test_coverage_command_omits_plain_columns_and_ends_with_the_local_tables(make_app: Any, metadata: MetaData) -> None:
    Table("sensor", metadata, Column("id", Integer, primary_key=True), info={"cluster": "local"})
    lines = run(make_app(**options(metadata))).stdout.splitlines()
    assert not [line for line in lines if " code: " in line]
    assert [line.split()[1] for line in lines[-4:-2]] == ["public.sensor:", "public.licence:"]
    assert lines[-2] == '    To share it: cluster.scope("licence", "shared")'


@pytest.mark.parametrize("page", ["create", "join"])
def test_pages_that_form_a_cluster_list_what_is_local_by_its_name(
    make_app: Any, standalone: RealAgent, metadata: MetaData, tmp_path_factory: pytest.TempPathFactory, page: str
) -> None:
    Table("license_plates", metadata, Column("id", Integer, primary_key=True))
    Table("backup_runs", metadata, Column("id", Integer, primary_key=True), info={"cluster": "local"})
    portal = tmp_path_factory.mktemp("portal")
    (portal / "certificates").mkdir()
    for name in ("<b>.key", "certificates/gift.pem", "own.pem", "menu.pdf"):
        (portal / name).touch()
    files = [{"name": "portal", "path": str(portal), "exclude": ["own.*"]}]
    html = make_app(**options(metadata), HSMX_CLUSTER_FILES=files).test_client().get(f"{PREFIX}/{page}").text
    assert list(map(unescape, re.findall('<code class="hsmx-breaking">([^<]*)</code>', html))) == [
        "backup_runs",
        "licence",
        "license_plates",
        f"{portal}/<b>.key",
        f"{portal}/certificates/gift.pem",
    ]


def test_without_postgresql_the_coverage_report_shows_what_would_be_replicated(
    make_app: Any, metadata: MetaData
) -> None:
    app = make_app(metadata=metadata, db=create_engine("sqlite://"))
    assert "The database is not PostgreSQL" in run(app).stdout
    assert "The database is not PostgreSQL" in app.test_client().get(PREFIX + "/coverage").text
    with app.app_context():
        assert agent_config().scope == ""


def test_an_invalid_replication_declaration_is_reported(make_app: Any, metadata: MetaData) -> None:
    Table("heap", metadata, Column("a", Integer), info={"cluster": Shared(rows="a > 0")})
    app = make_app(**options(metadata))
    answer = app.test_client().get(PREFIX + "/coverage")
    assert answer.status_code == 500
    assert "public.heap" in answer.text
    assert "primary key" in answer.text
    failed = run(app)
    assert failed.exit_code == 1
    assert "public.heap" in failed.stderr
    with app.app_context(), pytest.raises(ConfigError, match=r"public\.heap"):
        agent_config()


# ---- where the tables are found, and what the agent receives ----


def agent_scope(app: Flask) -> dict[str, str]:
    with app.app_context():
        config = AgentConfig.from_json(agent_config().to_json())
    return {table.name: table.kind for table in Scope.from_json(config.scope).tables} if config.scope else {}


def test_replication_scope_is_read_from_flask_sqlalchemy(make_app: Any) -> None:
    db = SQLAlchemy()
    app = make_app(db=db, SQLALCHEMY_DATABASE_URI=URL)
    db.init_app(app)
    Table("guest", db.metadata, Column("id", Integer, primary_key=True))  # models may come after init_app
    assert agent_scope(app) == {"public.guest": "shared"}


def test_replication_scope_is_read_from_plain_metadata(make_app: Any, metadata: MetaData) -> None:
    assert agent_scope(make_app(**options(metadata)))["public.licence"] == "local"


def test_metadata_passed_to_init_app_overrides_the_constructor_argument(metadata: MetaData) -> None:
    app = Flask("firmware")
    app.config.update(SECRET_KEY="x", HSMX_CLUSTER_FIRMWARE_VERSION="1")
    cluster = HSMXCluster(permission=lambda action: True, metadata=MetaData())
    cluster.init_app(app, create_engine(URL), metadata=metadata)
    cluster.scope("radacct", Shared(bulk=True))
    cluster.scope("log.entry", Local("big"))
    scope = agent_scope(app)
    assert (scope["public.voucher"], scope["public.radacct"], scope["log.entry"]) == ("shared", "bulk", "local")
    with pytest.raises(ConfigError, match="twice"):
        cluster.scope("radacct", "local")


def test_an_app_without_metadata_replicates_no_tables(make_app: Any) -> None:
    assert agent_scope(make_app(db=create_engine(URL))) == {}


def test_metadata_of_a_wrong_type_is_refused(make_app: Any) -> None:
    with pytest.raises(ConfigError, match="MetaData"):
        make_app(metadata="tables")


def test_the_agent_validates_the_replication_scope() -> None:
    good = json.loads(AgentConfig("/state", "/state/agent.sock", "1").to_json())
    for scope in ("{", '{"tables": [7]}', '{"tables": [{"schema": "public", "table": "", "kind": "shared"}]}', 7):
        with pytest.raises(ConfigError):
            Scope.from_json(AgentConfig.from_json(json.dumps({**good, "scope": scope})).scope)
