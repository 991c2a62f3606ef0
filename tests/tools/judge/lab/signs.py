"""What each kind of fault breaks, by the keys in ``docs/reference/alarms.md``. A harmless kind breaks nothing.

What merely follows from a watched sign, such as ``degraded`` from a pulled cable, is not among its keys.
"""

from collections.abc import Iterator

from ..damages import UNHEARD
from ..harms import Sign
from .layouts import Layout

_DEAD = Sign((*UNHEARD.keys, "peer_stopped"), watched=True)
_STANDS_STILL = Sign((*UNHEARD.keys, "late", "stall"), watched=True)
_DATABASE = Sign(("database", "data_problem"), watched=True)
_WEB_APP = Sign(("web_app",))
_SYNC = Sign(("path_sync", "carrier_sync0", "loss_sync"), watched=True, shared=True, hidden_by=("peer",))
_BACKUP = Sign(("path_backup", "carrier_backup0", "loss_backup"), watched=True, shared=True, hidden_by=("peer",))
_GUEST_PATH = Sign(
    ("path_service", "path_lan0*", "unseen_lan0", "silence_lan0"),
    watched=True,
    shared=True,
    hidden_by=("peer", "carrier_lan0"),
)
#: Only a test packet or the guests' traffic shows it. Where it ends, at the gateway or beyond, is not known at once.
_NO_WAY = Sign(("uplink_*", "standby_*", "guests_*", "silence_*", "unseen_*", "pppoe_*", "dhcp_*"), shared=True)
_NO_FORWARDING = _NO_WAY._replace(keys=("routing_*", "unreachable_*", *_NO_WAY.keys))
#: Either gateway may be the one that finds the replication or the copying of files broken.
_REPLICATION = Sign(
    ("not_following", "degraded", "follow_failed", "apply_*", "data_*", "database_*", "table_*", "schema_*", "mended"),
    shared=True,
)
_FILES = Sign(("files_*", "files"), shared=True)
_DISK = Sign(("disk", "database_disk", "state_disk", "database", "data_problem", "files_failed_*"))


def _carrier(port: str) -> Sign:
    return Sign((f"carrier_{port}",), watched=True)


def _unwatched(*signs: Sign) -> tuple[Sign, ...]:
    return tuple(sign._replace(watched=False) for sign in signs)


def _list_rows(layout: Layout) -> Iterator[tuple[str, tuple[Sign, ...]]]:
    """Yield the names of kinds, and the signs of each of them."""
    links = (_SYNC,) if layout.has("table") else (_SYNC, _BACKUP)
    last_port = _carrier(f"lan{layout.ports - 1}")
    ports = [_carrier(port) for port in (*layout.routers, "wan0", layout.second_uplink)]

    yield "power_off power_cut reboot boot_both kill_agent stop_agent", (_DEAD,)
    yield "pause freeze_agent", (_STANDS_STILL,)
    yield "restart_agent", (Sign(("restart", *UNHEARD.keys)),)
    yield "kill_postmaster stop_database freeze_database kill_backend", (_DATABASE,)
    yield "restore_database", (_REPLICATION._replace(keys=("database_*", "database", *_REPLICATION.keys)),)
    yield "dead_app kill_web freeze_web slow_portal", (_WEB_APP,)
    yield "kill_arbiter kill_etcd cut_etcd", (Sign(("arbiter",), shared=True),)
    yield "kill_services freeze_services", (Sign(("services", "services_*", "service_*")),)
    yield "kill_messages", (Sign(("notify_*",)),)
    yield "kill_certificates", (Sign(("certificate*",)),)
    yield "kill_any", (Sign(("*",)),)
    yield "starved", (Sign(("stall", "late", "loss_*", "degraded", "web_app"), shared=True),)
    yield "failover", (Sign(("request",)),)
    yield "maintenance", (Sign(("maintenance",)),)
    yield "migrated_alone", (_REPLICATION, Sign(("maintenance",), shared=True))
    yield "leave join_without_copy", (Sign(("left", "joining", "*"), shared=True),)

    yield "pull_lan", (_carrier("lan0"),)
    yield "pull_wan wan_set_down", (_carrier("wan0"),)
    yield "guest_port_set_down", (_carrier("lan1"),)
    yield "pull_last_guest_port pull_unused_port unused_switch_off", (last_port,)
    yield "guest_port_bridged", (Sign(("enslaved_lan1",), watched=True),)
    yield "pull_sync cut_sync_out cut_sync_in", (_SYNC,)
    yield "pull_backup", (_BACKUP,)
    yield "pull_links cut_links", links
    # The cables go out one by one, so each may have its line before the gateway is unheard.
    yield "pull_all", (UNHEARD._replace(watched=True, shared=True), *_unwatched(*links, *ports))
    yield "partition", (*links, _GUEST_PATH)  # the gateways still hear each other on the further guest ports
    yield "cut_lan cut_lan_out cut_lan_in wrong_vlan spanning_tree isolated", (_GUEST_PATH,)
    yield "hung_switch", (_GUEST_PATH, _NO_WAY)
    yield "modem_restart", (*_unwatched(_carrier("wan0")), _NO_WAY)
    yield "loss", tuple(Sign((f"loss_{link}", f"path_{link}"), shared=True) for link in ("sync", "backup"))
    yield "delay", (Sign(("loss_sync", "degraded"), shared=True),)
    yield "sync_mtu_lowered", (Sign(("mtu_sync", "degraded"), shared=True),)
    yield "hostile_guest", (Sign(("conflict*", "other_router_*", "request_refused", "pairing_attempt"), shared=True),)
    yield "ipv6_off", (Sign(("sysctl_lan0", "own_address_lan0", "refused")),)
    yield "proxy_arp", (Sign(("proxy_arp", "sysctl_*")),)
    yield "arp_ignored", (_NO_WAY._replace(keys=("sysctl_*", *_NO_WAY.keys)),)
    yield "forwarding_off guest_port_forwarding_off wan_forwarding_off", (_NO_FORWARDING,)
    yield "shared_routes_flushed", (_NO_WAY._replace(keys=("routes", "mended", *_NO_WAY.keys)),)
    yield "ruleset_flushed", (_NO_WAY._replace(keys=("firewall_*", *_NO_WAY.keys)),)
    yield (
        """cut_wan provider_down first_provider_down only_the_pool_forwarded rule_by_source rule_by_port
        rule_by_mark rule_prohibits vpn_takes_all_traffic default_route_deleted second_default_route wan_lease_expired
        container_network_overlaps router_pinned_to_old_mac shaper_drops_everything forward_policy_drop
        only_pings_forwarded answers_dropped snat_to_former_address guests_not_tracked""",
        (_NO_WAY,),
    )

    yield (
        """standby_names_reset standby_names_replaced all_settings_reset server_commits_asynchronously
        role_commits_locally database_read_only tls_off typo_in_configuration hba_from_template checkpoint_stalls
        peer_login_revoked bulk_rights_revoked main_table_locked bulk_index_not_committed bulk_constraint_added
        bulk_column_added main_subscription_disabled bulk_subscription_disabled main_table_unpublished
        bulk_table_unpublished only_inserts_published all_tables_published database_port_closed kill_replicator
        freeze_replicator tariffs_locked large_write""",
        (_REPLICATION,),
    )
    yield (
        """folder_closed_to_agent copy_deleted copy_edited directory_moved_and_linked parent_moved_and_linked
        folder_moved_and_linked directory_replaced disk_mounted_over_directory directory_read_only
        authorized_keys_replaced home_opened_to_all ssh_port_closed kill_files freeze_files""",
        (_FILES,),
    )
    yield "store_full disk_full", (_DISK,)
    yield "state_disk_read_only", (_DISK, *_unwatched(_DEAD))
    yield "kill_frames clock_agent clock_database", ()


def list_signs(kind: str, layout: Layout) -> tuple[Sign, ...] | None:
    """Return None if no row has that kind."""
    return next((signs for kinds, signs in _list_rows(layout) if kind in kinds.split()), None)
