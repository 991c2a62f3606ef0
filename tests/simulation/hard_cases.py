"""The hard cases: what breaks clusters of two, the rule that closes each, and the scenarios that prove it.

:mod:`tests.tools.guarantees` generates a table from this list, and a test checks that each scenario exists.
"""

from dataclasses import dataclass

_FAULTS = "simulation/test_faults.py"
_MORE = "simulation/test_hard_cases_more.py"
_DEAD_LAN = "simulation/test_dead_lan.py"
_SILENT = "simulation/test_silent_ports.py"
_CLONES = "simulation/test_clones.py"
_ASKING = "simulation/test_asking.py"
_STALLS = "simulation/test_stalls.py"
_CASES = "simulation/test_hard_cases.py"
_DATA = "simulation/test_data.py"
_LAB = "lab/test_cluster.py"
_HOSTILE = "simulation/test_hostile.py"
_PREFERENCE = "simulation/test_restart_and_preference.py"
_ATTACK = "its faults are breakdowns; this is an attack"
_DEAD_AGENT = "test_services_of_a_dead_or_frozen_agent_stop_before_the_peer_starts_them"


@dataclass(frozen=True)
class HardCase:
    """A known failure mode of two-node clusters.

    :param key: a short name.
    :param title: a description of the failure.
    :param rule: the rule that prevents it.
    :param scenarios: the tests that prove it, ``file::function`` below ``tests/``.
    :param faults: the judge's kinds of faults that cause it in the lab.
    :param not_simulated: why no scenario runs in the simulator.
    :param not_judged: why the judge cannot cause it.
    """

    key: str
    title: str
    rule: str
    scenarios: tuple[str, ...]
    faults: tuple[str, ...] = ()
    not_simulated: str = ""
    not_judged: str = ""


HARD_CASES: tuple[HardCase, ...] = (
    HardCase(
        "dead_lan",
        "The guests' network is dead although the carrier is up (wrong VLAN, faulty switch)",
        "Both gateways ask other hosts there. The passive gateway gets a trial if only it gets an answer, or if only "
        "it hears the guests. If neither gets an answer, it gets a trial once the guests have fallen silent. It "
        "returns the role if it does no better.",
        (
            f"{_SILENT}::test_dead_port_of_the_active_gateway_moves_the_role_once_and_soon",
            f"{_SILENT}::test_dead_port_of_the_passive_gateway_moves_nothing",
            f"{_LAB}::test_a_host_shows_whose_port_is_silent",
            f"{_DEAD_LAN}::test_dead_lan_with_carrier_causes_a_failover",
            f"{_LAB}::test_a_dead_lan_with_carrier_causes_a_failover",
            f"{_MORE}::test_port_that_sends_but_does_not_receive_is_detected",
        ),
        ("cut_lan", "cut_lan_out", "cut_lan_in", "wrong_vlan"),
    ),
    HardCase(
        "blind_port",
        "An interface has just come up and passes no traffic yet (spanning tree, port isolation)",
        "Unanswered probes count only if the other gateway was seen on that interface since its carrier came up. Of "
        "two active gateways, the one that served guests stays, whatever their terms.",
        (
            f"{_DEAD_LAN}::test_passive_gateway_behind_a_blocking_port_does_not_displace_the_active",
            "unit/decision/test_core.py::test_gateway_that_served_guests_wins_a_split_brain_even_with_an_older_term",
            f"{_LAB}::test_gateway_whose_port_receives_nothing_does_not_take_over",
            f"{_CASES}::test_gateway_that_served_guests_wins_a_split_brain",
            f"{_CASES}::test_silence_on_a_port_proves_peer_failure_again_once_the_peer_was_seen_there",
        ),
        ("spanning_tree", "isolated"),
    ),
    HardCase(
        "forged_hold",
        "A guest answers for the virtual IP, by accident or on purpose",
        "Only replies from the MAC that the other gateway has signed count. Any other MAC raises an alarm and delays "
        "nothing. MACs can be forged too, so if Ethernet heartbeats have worked, ARP replies alone delay a takeover by "
        "two leases at most.",
        (
            f"{_FAULTS}::test_guest_using_the_virtual_ip_does_not_delay_a_takeover",
            f"{_FAULTS}::test_arp_replies_without_heartbeats_delay_a_takeover_by_two_leases",
            f"{_LAB}::test_guest_that_claims_the_virtual_ip_does_not_delay_a_failover",
            f"{_CASES}::test_forged_arp_reply_delays_a_takeover_by_two_leases_at_most",
        ),
        ("hostile_guest",),
    ),
    HardCase(
        "leaving_hold",
        "One reply for the virtual IP is lost, and both gateways keep the address indefinitely",
        "A hold ends only after the lease has expired and a full probe round is unanswered. A gateway that took over "
        "from a hold releases the virtual IP as soon as its peer answers for it, even without heartbeats.",
        (
            f"{_FAULTS}::test_agent_killed_between_two_renewals_is_replaced_in_time",
            f"{_LAB}::test_a_killed_agent_causes_a_failover",
            f"{_CASES}::test_lost_probes_do_not_end_the_wait_for_the_peers_lease_early",
            f"{_MORE}::test_silence_on_a_port_that_briefly_lost_carrier_does_not_prove_the_lease_ended",
            f"{_CASES}::test_takeover_after_the_peers_lease_is_undone_if_the_peer_still_answers",
        ),
        ("kill_agent", "freeze_agent"),
    ),
    HardCase(
        "demotion",
        "A gateway that becomes passive acknowledges writes that its peer never received",
        "The write lease ends first, and waiting commits are aborted. Only then is anything changed that would let "
        "them complete.",
        (
            "replication/test_promotion.py::test_demotion_does_not_acknowledge_commits_waiting_for_a_dead_peer",
            f"{_DATA}::test_handover_stops_writes_first",
            "lab/test_data.py::test_handover_under_write_load_loses_no_row_and_reuses_no_sequence_number",
            f"{_CASES}::test_waiting_commit_fails_when_the_gateway_is_demoted",
        ),
        ("failover",),
    ),
    HardCase(
        "back_in_time",
        "A database goes back in time (restored snapshot, cloned disk)",
        "Positions and random IDs of each run and each server start are compared before streaming, and again before "
        "commits become synchronous. A database that is ahead of its source, or behind its own earlier position, has "
        "diverged. It is compared and resynced.",
        (
            "replication/test_timelines.py::test_database_reverted_to_an_older_state_forces_a_full_data_comparison",
            "replication/test_timelines.py::test_reverted_database_is_detected_even_after_its_wal_grew_past_the_peers_position",
            "replication/test_timelines.py::test_passive_gateway_restored_from_a_backup_has_its_data_compared_with_the_peers",
            "replication/test_timelines.py::test_restored_gateway_that_became_active_forces_a_comparison",
            "replication/test_rejoin.py::test_rejoin_compares_all_tables_if_a_gateway_was_restored_to_older_data",
            "lab/test_data_faults.py::test_a_database_restored_to_an_earlier_state_is_resynchronised",
        ),
        ("restore_database",),
        not_simulated="the replicator compares the databases, and the simulator only models it",
    ),
    HardCase(
        "gates",
        "A condition that blocks a takeover never ends (maintenance, a reference address that failed with the active "
        "gateway)",
        "These conditions only postpone a takeover. After three leases without a sign of the other gateway, the "
        "passive gateway takes over anyway. Maintenance survives a reboot and ends automatically.",
        (
            f"{_FAULTS}::test_takeover_blockers_delay_a_takeover_but_do_not_prevent_it",
            f"{_MORE}::test_takeover_blocker_expires_after_three_leases",
            "unit/node/test_api.py::test_maintenance_survives_a_restart_and_expires",
            f"{_LAB}::test_gateway_in_maintenance_hands_over_and_does_not_take_over_again",
            f"{_CASES}::test_maintenance_mode_postpones_a_takeover_and_survives_a_reboot",
        ),
        ("maintenance", "disk_full"),
    ),
    HardCase(
        "health_flapping",
        "Cables and checks flap, and the role moves back and forth",
        "A fault on both gateways causes no failover. The passive gateway reports its current health before each "
        "failover. A lost carrier moves the role every time. A failed check counts for 5 s after its end. After its "
        "failover the next one waits 60 s, and this delay doubles each time.",
        (
            "unit/decision/test_core.py::test_health_fault_counts_at_once_but_recovery_counts_only_after_a_delay",
            "unit/decision/test_core.py::test_failover_damping_doubles_and_a_manual_failover_resets_it",
            "simulation/test_services.py::test_check_that_fails_on_both_gateways_causes_no_failover",
            f"{_MORE}::test_reference_address_unreachable_from_both_gateways_causes_no_failover",
            f"{_MORE}::test_each_pulled_cable_moves_the_role_at_once",
            f"{_LAB}::test_a_pulled_lan_cable_causes_a_failover",
            f"{_FAULTS}::test_pulled_lan_cable_causes_an_immediate_failover",
            f"{_CASES}::test_flapping_check_causes_failovers_at_growing_intervals",
        ),
        ("pull_lan",),
    ),
    HardCase(
        "expiry",
        "An expiring lease also removes the gateway's own addresses",
        "The kernel keeps the other addresses when one expires: own addresses come first, and shared addresses are "
        "added as host addresses. The agent restores routes.",
        (
            "lab/test_network.py::test_the_kernel_expires_only_the_address_whose_lease_is_not_renewed",
            "lab/test_shared_networks.py::test_a_frozen_agent_loses_shared_addresses_and_keeps_its_own",
            "unit/linux/test_address_lease.py::test_expiring_lease_does_not_remove_the_ports_own_network",
        ),
        ("kill_agent", "freeze_agent"),
        not_simulated="the simulator's kernel has neither own addresses nor routes that the end of a lease could "
        "take along",
    ),
    HardCase(
        "degraded",
        "A gateway continues alone, and its peer later takes over without the last writes",
        "The passive gateway is notified before commits stop waiting for it. It records since when it lacks writes, "
        "and reports that if it has to serve. If it starts alone, its writes wait first.",
        (
            f"{_DATA}::test_commits_become_asynchronous_only_after_the_peer_acknowledges",
            f"{_DATA}::test_takeover_from_a_degraded_gateway_reports_stale_data",
            "simulation/test_stale.py::test_gateway_that_boots_alone_serves_guests_and_its_writes_wait",
            "lab/test_replace.py::test_lone_gateway_that_missed_writes_waits_then_becomes_active_and_reports_stale_data",
            "lab/test_data_faults.py::test_replication_uses_the_backup_link_while_the_sync_cable_is_unplugged",
            f"{_CASES}::test_unreplicated_writes_are_quarantined_after_both_were_powered_off",
        ),
        ("pull_sync", "cut_sync_in", "cut_sync_out", "cut_links"),
    ),
    HardCase(
        "stalls",
        "A renewal restores an expired address, or a hypervisor pauses a whole machine",
        "Pending messages are read before each renewal, and the clock after it. If more than a lease has passed, the "
        "address is removed at once. After a stall, the machine is given more time for an hour. A busy machine is "
        "not, because its kernel answers probes. A lost carrier ends that wait, and the wait for a lease.",
        (
            "simulation/test_busy.py::test_gateway_that_was_busy_keeps_its_role_and_the_fast_takeover",
            "simulation/test_busy.py::test_power_loss_of_a_busy_gateway_is_seen_at_once_on_a_direct_cable",
            "unit/decision/test_core.py::test_renewal_of_an_expired_address_is_undone",
            "unit/decision/test_core.py::test_expired_lease_is_never_renewed",
            f"{_STALLS}::test_peer_stall_lengthens_the_silence_required_before_a_takeover",
            f"{_FAULTS}::test_frozen_agent_becomes_passive_when_it_resumes_after_a_takeover",
            f"{_LAB}::test_frozen_active_agent_becomes_passive_when_it_resumes",
            f"{_CASES}::test_lease_renewal_after_the_lease_expired_is_undone_at_once",
            f"{_CASES}::test_gateway_that_stalled_during_a_takeover_yields_to_the_serving_gateway",
            f"{_CASES}::test_paused_machine_with_a_stopped_clock_steps_down_within_a_heartbeat",
        ),
        ("freeze_agent", "starved", "clock_agent"),
    ),
    HardCase(
        "announcements",
        "Announcements make a switch disable a port or have no effect, or a modem accepts only one MAC",
        "Announcements are rate-limited, virtual IPs first, and also sent to known neighbours by unicast. A virtual "
        "MAC per interface makes them unnecessary. Probes stay below the limit of ARP inspection, except at the end of "
        "a hold, and when other hosts are asked. They then stay below 50 a second.",
        (
            "unit/heartbeat/test_announcements.py::test_virtual_ips_are_announced_first_and_each_alias_once_before_any_is_repeated",
            "unit/preflight/test_address_conflicts.py::test_arp_probe_rate_stays_below_the_limit_of_switches_with_arp_inspection",
            f"{_ASKING}::test_waiting_gateway_probes_below_the_arp_rate_limit",
            f"{_ASKING}::test_waiting_gateway_probes_rarely_except_around_the_lease_end",
            f"{_LAB}::test_known_neighbours_get_unicast_announcements_of_the_virtual_ip",
            "lab/test_virtual_mac.py::test_failover_with_a_virtual_mac_leaves_the_clients_neighbour_cache_unchanged",
            f"{_CASES}::test_address_conflict_triggers_one_announcement_in_ten_seconds",
            "simulation/test_announcements.py::test_loose_cable_of_the_spare_adds_no_announcement",
            f"{_CASES}::test_a_guest_that_missed_the_announcements_is_served_again",
            "lab/test_network.py::test_address_announcements_update_the_mac_in_the_clients_neighbour_cache",
        ),
        not_judged="none of its switches disables a port",
    ),
    HardCase(
        "beside_the_lease",
        "PPPoE, DHCP, RADIUS and router advertisements have no lease and could outlive a dead agent",
        "Active-only services stop with their agent, before the lease expires, and start on the other gateway only "
        "after that. Router advertisements are sent from a shared address.",
        (
            "simulation/test_services.py::test_random_faults_with_hanging_hooks_end_with_one_active_gateway",
            "simulation/test_services.py::test_claim_reports_whether_the_peers_services_have_stopped",
            f"lab/test_services.py::{_DEAD_AGENT}",
            "lab/test_pppoe.py::test_the_pppoe_session_follows_the_role_and_is_never_on_both_gateways",
            "lab/test_router_advertisements.py::test_a_failover_keeps_the_guests_ipv6_router",
        ),
        ("kill_services", "kill_agent", "freeze_agent"),
    ),
    HardCase(
        "database_lease",
        "A change of the wall clock extends the write lease, or a partition has no write protection",
        "The write lease is counted in boot time and expires before the address lease. PostgreSQL's launcher sleeps by "
        "the wall clock, so it is restarted if it oversleeps. Every partition is write-protected, a new one as soon as "
        "it is detected.",
        (
            "replication/test_write_fence.py::test_wall_clock_step_does_not_extend_the_lease",
            "replication/test_write_fence.py::test_transaction_begun_during_the_write_lease_cannot_commit_after_the_lease_expires",
            "replication/test_checks.py::test_new_partition_lacks_the_write_fence_until_the_fence_is_reinstalled",
            f"{_DATA}::test_random_faults_never_leave_two_databases_writable_beyond_a_split_brain",
            "simulation/test_simulator.py::test_no_action_of_the_decision_core_depends_on_the_wall_clock",
            "lab/test_data_faults.py::test_a_stalled_replication_launcher_is_restarted",
            f"{_CASES}::test_write_lease_ends_before_the_address_lease",
        ),
        ("clock_database", "clock_agent"),
    ),
    HardCase(
        "terms",
        "Two terms have the same number, or a number is reused after a crash",
        "A term is a counter plus the active gateway's ID. Counters are reserved on disk in advance, and a restart "
        "skips the reserved ones. A passive gateway's higher term is recorded, but the active gateway does not yield "
        "to it.",
        (
            f"{_FAULTS}::test_terms_only_grow_and_are_unique",
            "simulation/test_changes.py::test_restarted_agent_does_not_yield_to_a_passive_peers_higher_term",
            "simulation/test_changes.py::test_term_numbers_keep_increasing_after_the_peer_is_replaced",
            "unit/node/test_node_store.py::test_stored_highest_term_number_never_decreases",
            f"{_CASES}::test_term_number_is_never_reused_after_a_crash_at_any_step_of_a_takeover",
        ),
        ("reboot", "power_off", "store_full"),
    ),
    HardCase(
        "clones",
        "A copy of a gateway, including its disk, is switched on",
        "A gateway's identity is bound to its machine, so a copy starts outside any cluster. An operator can move "
        "it to a new machine, unless a gateway is heard. Another machine that "
        "proves the same identity raises an alarm, and this gateway does not take over while that machine is running.",
        (
            "unit/node/test_api.py::test_cloned_gateway_is_excluded_with_an_alarm",
            "unit/heartbeat/test_datagram.py::test_clones_detect_each_other",
            f"{_CLONES}::test_gateway_does_not_take_over_until_its_clone_is_gone",
            f"{_CLONES}::test_cloned_gateway_loses_the_tie_break",
            f"{_CLONES}::test_active_gateway_stays_active_despite_a_clone",
            f"{_CLONES}::test_live_clone_blocks_a_takeover_even_after_the_peers_lease_has_expired",
            "web/test_moved_disk.py::test_disk_is_refused_while_another_machine_of_the_cluster_runs",
            "lab/test_clones.py::test_a_cloned_disk_stays_out_of_the_cluster",
            "lab/test_clones.py::test_a_cloned_identity_blocks_takeover_until_one_machine_is_gone",
        ),
        not_judged="its pair has no third machine; the lab's tests make one",
    ),
    HardCase(
        "agent_restart",
        "The agent is restarted, late, or short of memory",
        "An agent continues its term if it restarts within its lease, on the same boot, and no other active gateway "
        "answers a probe round. A late agent reads messages before it renews, and keeps a lease that is still valid.",
        (
            f"{_FAULTS}::test_agent_restarted_within_the_lease_stays_active",
            f"{_FAULTS}::test_short_freeze_causes_no_failover",
            f"{_LAB}::test_an_agent_restarted_within_its_lease_stays_active",
            f"{_LAB}::test_briefly_frozen_agent_causes_no_failover",
            f"{_FAULTS}::test_frozen_agent_becomes_passive_when_it_resumes_after_a_takeover",
        ),
        ("restart_agent", "stop_agent", "kill_agent", "starved"),
    ),
    HardCase(
        "kernel",
        "An address answers on another interface, or a thousand renewals a second wake every process",
        "Each interface answers only for its own addresses. Virtual IPs are renewed every time, aliases in turn. IPv6 "
        "addresses are usable at once, after the agent's own probe.",
        (
            "lab/test_network.py::test_the_ports_sysctls_are_set",
            "lab/test_network.py::test_a_lease_renewal_produces_no_netlink_event_for_its_own_process",
            "lab/test_network.py::test_an_ipv6_shared_address_is_usable_at_once",
            "unit/linux/test_address_lease.py::test_renewal_covers_virtual_ips_and_one_group_of_aliases",
        ),
        not_simulated="it is about what Linux answers and tells by itself; only a real kernel shows that",
        not_judged="this is a setting of the ports, not a fault",
    ),
    HardCase(
        "reboots",
        "A gateway reboots every ten minutes and takes the role back each time",
        "Equal health never causes a failover, so a returning gateway stays passive. A preferred gateway becomes "
        "active again only when it has every write, and after a delay that doubles with each failback that does not "
        "last.",
        (
            f"{_FAULTS}::test_gateway_that_returns_after_a_failure_stays_passive",
            f"{_MORE}::test_repeatedly_rebooting_gateway_causes_no_further_failover",
            f"{_PREFERENCE}::test_failback_to_the_preferred_gateway_happens_after_its_delay",
            f"{_PREFERENCE}::test_failback_delay_doubles_after_each_short_lived_failback",
            f"{_PREFERENCE}::test_no_failback_before_the_peer_has_every_write",
            f"{_PREFERENCE}::test_refused_failback_is_retried_with_backoff",
            f"{_LAB}::test_powering_off_the_active_gateway_causes_a_failover_and_no_failback",
        ),
        ("reboot", "power_off"),
    ),
    HardCase(
        "boot_together",
        "Both gateways boot at once",
        "Each waits for its start-up delay. Two passive gateways compare health, data, terms and identity, in this "
        "order, and the winner takes over. If it cannot, its peer does.",
        (
            f"{_FAULTS}::test_simultaneous_boot_ends_with_one_active_gateway",
            f"{_FAULTS}::test_simultaneous_boot_never_duplicates_the_address",
            "simulation/test_changes.py::test_peer_takes_over_if_the_kernel_rejects_the_address",
            f"{_LAB}::test_two_gateways_that_boot_together_elect_one_active",
        ),
        ("boot_both",),
    ),
    HardCase(
        "isolation",
        "Every connection between the gateways fails, and both reach guests",
        "No two-node cluster can tell a dead peer from an unreachable one, so both serve (split-brain). When contact "
        "is restored, the gateway that served guests stays, and its peer's writes go to quarantine.",
        (
            f"{_FAULTS}::test_total_isolation_causes_a_split_brain_that_ends_automatically",
            f"{_FAULTS}::test_passive_gateway_that_receives_nothing_takes_over_and_the_peer_notices",
            f"{_FAULTS}::test_active_gateway_that_receives_nothing_stays_active",
            f"{_LAB}::test_a_full_partition_causes_split_brain_and_heals",
            "lab/test_data.py::test_writes_during_a_split_brain_are_not_lost",
        ),
        ("partition",),
    ),
    HardCase(
        "pairing",
        "Pairing uses the TCP port of the guests' portal and can be intercepted",
        "A code is valid for minutes, has 95 random bits, and is not invalidated by wrong attempts. An eavesdropper "
        "learns nothing, even with later knowledge of the code.",
        (
            "unit/membership/test_pairing.py::test_wrong_pairing_codes_leak_nothing_are_reported_once_and_keep_the_real_code_valid",
            "unit/membership/test_pairing.py::test_a_man_in_the_middle_with_substituted_keys_is_refused",
            "unit/membership/test_pairing.py::test_a_recorded_exchange_cannot_be_decrypted_with_the_code_later",
            "unit/membership/test_join.py::test_garbage_at_the_public_endpoints_is_refused_without_side_effects",
        ),
        not_simulated="the simulator's gateways are paired before it begins",
        not_judged="its pair is formed before it begins, and stays one",
    ),
    HardCase(
        "web_workers",
        "A web worker is compromised",
        "It relays bytes that it cannot read. Only the agent has the keys and the database privileges. Requests on the "
        "control socket are listed, checked again, and bounded.",
        (
            "web/test_relay.py::test_peer_message_is_relayed_to_the_agent_unchanged",
            "unit/node/test_control_server.py::test_control_server_refuses_invalid_request_arguments",
            "unit/node/test_control_server.py::test_unlisted_user_ids_are_refused",
            "unit/node/test_control_server.py::test_control_server_limits_the_request_rate",
        ),
        ("kill_web", "freeze_web"),
        not_simulated="the simulator has no web app and no control socket",
    ),
    HardCase(
        "database_access",
        "A third party uses the connection between the databases",
        "Only one role of the other gateway may connect, from its address, with a pinned certificate. The role that "
        "applies changes may do nothing else, and undeclared triggers are refused.",
        (
            "replication/test_access.py::test_peer_role_login_is_refused_from_clients_other_than_the_peer",
            "replication/test_apply_role.py::test_apply_role_has_no_privileges_beyond_those_needed_for_replication",
            "replication/test_checks.py::test_check_asks_to_republish_after_a_dropped_primary_key_and_reports_unknown_triggers",
        ),
        not_simulated="the simulator's databases have no roles, addresses or certificates",
        not_judged=_ATTACK,
    ),
    HardCase(
        "files",
        "A compromised active gateway writes code onto the passive gateway",
        "The passive gateway pulls files with a key that can do nothing else. Devices and links that leave the tree "
        "are skipped, and secrets are never copied.",
        (
            "lab/test_files.py::test_the_peers_ssh_key_can_only_pull_files",
            "lab/test_files.py::test_excluded_and_unsafe_files_are_not_synchronised",
            "lab/test_files.py::test_older_firmware_uses_an_rsync_daemon_only_while_ssh_cannot_connect",
        ),
        not_simulated="the simulator has no files, and none of the processes that fetch them",
        not_judged=_ATTACK,
    ),
    HardCase(
        "hostile_heartbeats",
        "An attacker floods, replays or forges heartbeats",
        "Heartbeats are signed, numbered and bound to their interface, and only a limited number is read at a time. A "
        "replayed heartbeat is not a sign of life.",
        (
            "unit/heartbeat/test_datagram.py::test_replay_is_refused_also_after_a_restart_of_either_side",
            "unit/heartbeat/test_datagram.py::test_malformed_datagrams_only_increment_a_drop_counter",
            f"{_LAB}::test_hostile_datagrams_change_nothing_and_cost_no_memory",
            f"{_LAB}::test_replayed_heartbeats_do_not_delay_a_failover",
            f"{_HOSTILE}::test_replayed_heartbeats_of_an_earlier_term_cause_no_failover",
            f"{_HOSTILE}::test_replayed_heartbeats_of_earlier_agent_runs_do_not_prevent_peer_contact",
            f"{_HOSTILE}::test_replayed_heartbeats_of_the_dead_active_gateway_do_not_delay_the_takeover",
            f"{_HOSTILE}::test_forged_datagrams_cause_no_failover",
            f"{_HOSTILE}::test_flood_on_the_guest_network_causes_no_failover",
        ),
        ("hostile_guest",),
    ),
)
