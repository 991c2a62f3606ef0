"""The names that every template under ``hsmx_cluster/`` can use. Hosts override templates, so these names stay."""

from types import SimpleNamespace

from flask import current_app

from ..core.health import text as health_text
from ..core.health.verdict import find_failed_start_of_spare, find_open_question
from ..core.i18n import formats
from ..core.i18n.commands import render_commands_as_html
from ..core.i18n.translate import TEMPLATE_NAMES
from ..core.web.state import state
from ..membership import text as membership_text
from ..replication import text as replication_text
from ..status import text as status_text
from .app_config import get_config

WORDS = SimpleNamespace(
    duration=formats.format_duration,
    milliseconds=formats.format_milliseconds,
    size=formats.format_size,
    join=formats.join_with_and,
    visible=formats.escape_controls,
    with_code=render_commands_as_html,
    active=health_text.get_active_gateway,
    link_name=health_text.describe_link,
    path_state=health_text.describe_heartbeat_path_state,
    NOT_POSTGRESQL=replication_text.NOT_POSTGRESQL,
    SHARED=replication_text.SHARING_MODES,
    shared=replication_text.describe_sharing,
    table_count=replication_text.describe_table_counts,
    leave_plan=membership_text.plan_leave,
    replace_plan=membership_text.describe_replacement_effects,
    notice=status_text.describe_unreplicated_data,
    headline=status_text.describe_headline,
    roles=status_text.describe_roles,
    condition=status_text.choose_status_indicator_colour,
    since=status_text.describe_active_since,
    details=status_text.list_headline_details,
    faults=status_text.list_faults,
    readiness=status_text.describe_readiness,
    can_fail_over=status_text.can_fail_over,
    open_question=find_open_question,
    failed_start=find_failed_start_of_spare,
    obstacles=status_text.list_obstacles,
    proof_line=status_text.split_readiness_check_text,
    step=status_text.describe_next_step,
    reading=status_text.describe_probe,
    failover_plan=status_text.plan_failover,
    maintenance_plan=status_text.plan_maintenance,
)


def build_template_context() -> dict[str, object]:
    config = get_config()
    return {
        **TEMPLATE_NAMES,
        **{name: current_app.jinja_env.globals[name] for name in ("dict", "namespace", "range")},
        "words": WORDS,
        "hsmx_base": config.base_template,
        "hsmx_has_had_agent": _has_had_agent,
        "network_settings_url": config.network_settings_url,
        "firewall_url": config.firewall_url,
    }


def _has_had_agent() -> bool:
    try:
        (get_config().state_dir / "agent.lock").stat()
    except OSError as error:
        return isinstance(error, PermissionError) or state().client.is_simulated
    return True
