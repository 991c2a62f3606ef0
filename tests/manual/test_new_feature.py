"""The guide's example of a feature works as written: one folder, listed among the features and the commands."""

import json
import shutil
import subprocess
import sys

import pytest

from .pages import PACKAGE, REPOSITORY, blocks, prose, spans

#: Runs an agent behind its control socket, and uses the feature as an operator does.
OPERATOR = """
import json, flask, flask_hsmx_cluster
from flask_hsmx_cluster.core.node.control_server import ControlServer
from tests.unit.gateways import World, make_memory_directory, make_single_node_settings

with make_memory_directory() as root:
    gateway = World(root).a
    gateway.service.create(make_single_node_settings())
    ControlServer(gateway.config, gateway.agent.control).start()
    app = flask.Flask("firmware")
    app.secret_key = "key"
    app.config.update(HSMX_CLUSTER_STATE_DIR=gateway.config.state_dir, HSMX_CLUSTER_FIRMWARE_VERSION="5.3")
    flask_hsmx_cluster.HSMXCluster(app, allow_unprotected=True)
    client = app.test_client()
    refused = client.post("/network/cluster/api/ups/charge", json={"percent": 101}, headers={"X-HSMX-Cluster": "1"})
    print(json.dumps({
        "refusal": refused.json["error"]["message"],
        "command": app.test_cli_runner().invoke(args=["cluster", "ups", "7"]).output,
        "status": client.get("/network/cluster/api/status").json,
        "page": client.get("/network/cluster/").text,
        "openapi": client.get("/network/cluster/api/openapi.json").json,
    }))
"""


def insert(path, text, before):
    path.write_text(path.read_text().replace(text, "").replace(before, text + before))


@pytest.mark.slow
def test_the_example_feature_has_its_command_rest_path_status_and_alarm(tmp_path):
    package = shutil.copytree(PACKAGE, tmp_path / PACKAGE.name)
    shutil.rmtree(package / "ups", ignore_errors=True)  # a contributor may have typed the example
    for block in blocks("python", "jinja"):
        if (path := block.text.split()[1]).startswith("ups/"):
            (package / path).parent.mkdir(parents=True, exist_ok=True)
            (package / path).write_text(block.text)
    (package / "ups" / "__init__.py").touch()
    insert(package / "features.py", '    "ups",\n', before='    "status",\n')
    (entry,) = (span for span in spans(prose(PACKAGE / "README.md")) if span.startswith('Entry("ups"'))
    insert(package / "cli/catalog.py", f"{entry}, ", before='Entry("rehearsal"')
    (place,) = (span for span in spans(prose(PACKAGE / "README.md")) if 'data-part="ups"' in span)
    insert(package / "status/templates/hsmx_cluster/_status.html", place, before='<div data-part="services">')

    environment = {"PYTHONPATH": f"{tmp_path}:{REPOSITORY}"}
    process = subprocess.run([sys.executable, "-c", OPERATOR], cwd=tmp_path, env=environment, capture_output=True)
    assert process.returncode == 0, process.stderr.decode()
    result = json.loads(process.stdout)

    assert result["refusal"] == "The argument percent of ups_charge is not acceptable."
    assert result["command"] == "The UPS is at 7 %.\n"
    assert result["status"]["ups"] == {"percent": 7}
    assert [alarm["key"] for alarm in result["status"]["alarms"]] == ["ups"]
    assert "UPS charge in percent: 7" in result["page"]
    assert "/ups/charge" in result["openapi"]["paths"]
    assert "ups" in result["openapi"]["components"]["schemas"]["Status"]["properties"]
