"""The steps of a renewal never require work on the active gateway, or a failover to an unfit one."""

from dataclasses import replace
from functools import partial
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flask_hsmx_cluster.core.values import read, write
from flask_hsmx_cluster.renewal.certificate import CRITICAL_DAYS, DAY_S, WARNING_DAYS, Certificate
from flask_hsmx_cluster.renewal.steps import (
    KINDS,
    GatewayReport,
    GatewayStateBeforeRenewal,
    Kind,
    Renewal,
    check_failover,
    compute_progress,
)

NOW = 1_900_000_000
A = "a" * 32
B = "b" * 32
NAMES = {A: "gateway-a", B: "gateway-b"}


def certificate(number: int, start: int = NOW - 300 * DAY_S, end: int = NOW + 400 * DAY_S) -> Certificate:
    return Certificate(f"{number:064x}", ("wifi.example",), "CN=CA", start, end)


def make_report(node: str, **changes: Any) -> GatewayReport:
    fields: dict[str, Any] = {
        "node_id": node,
        "name": NAMES[node],
        "boot": "1",
        "https": True,
        "certificate": certificate(1),
        "problem": "",
        "firmware": "5.2",
        "version": "0.1",
        "protocol": 4,
        "protocol_least": 1,
        **changes,
    }
    return GatewayReport(**fields)


def make_renewal(kind: Kind = "certificate") -> Renewal:
    return Renewal(
        1,
        kind,
        "2030-01-01T00:00:00+00:00",
        "gateway-a",
        (GatewayStateBeforeRenewal.of(make_report(B)), GatewayStateBeforeRenewal.of(make_report(A))),
    )


_certificates = st.none() | st.builds(
    certificate,
    st.integers(1, 3),
    st.sampled_from([NOW - DAY_S, NOW + 60]),
    st.sampled_from([NOW - 5, NOW + 5, NOW + 400 * DAY_S]),
)


def _any_report(node: str) -> st.SearchStrategy[GatewayReport]:
    return st.builds(
        lambda **changes: make_report(node, **changes),
        boot=st.sampled_from("12"),
        certificate=_certificates,
        https=st.booleans(),
        problem=st.sampled_from(["", "refused"]),
        firmware=st.sampled_from(["5.2", "5.3"]),
        version=st.sampled_from(["0.1", "0.2"]),
        protocol=st.integers(3, 6),
        protocol_least=st.integers(1, 5),
    )


_pairs = st.fixed_dictionaries({}, optional={A: _any_report(A), B: _any_report(B)})


@pytest.mark.slow
@given(st.sampled_from(KINDS), _pairs, st.sampled_from([A, B, None]))
def test_renewal_steps_are_consistent_for_any_combination_of_gateway_states(
    kind: Kind, pair: dict[str, GatewayReport], active: str | None
) -> None:
    progress = compute_progress(make_renewal(kind), pair, active, NOW)
    todo = [step for step in progress.steps if step.state != "done"]
    doing = [step for step in progress.steps if step.state == "now"]
    assert progress.finished == (not todo) == (progress.renewed == {A, B})
    assert doing or not todo, "there is always something to do next"
    assert len({(step.node_id, step.key == "failover") for step in doing}) <= 1, "one thing at a time"
    for step in doing:
        if active is not None:
            assert step.node_id != active, "nobody is sent to the gateway that serves"
        if step.key == "failover":
            assert step.node_id in progress.renewed
    assert all(not step.note for step in progress.steps if step.state != "now")
    assert [step.key for step in progress.steps if step.key == "failover"] == ["failover"]


@pytest.mark.slow
@given(_pairs, st.sampled_from([A, B]))
def test_failover_is_blocked_without_a_valid_certificate(pair: dict[str, GatewayReport], target: str) -> None:
    served = pair[target].certificate if target in pair else None
    valid = served is not None and pair[target].https and served.not_before <= NOW <= served.not_after
    other = make_report(A if target == B else B)
    findings = list(check_failover("certificate", pair.get(target), other, make_renewal().before, NOW))
    assert any(finding.blocking for finding in findings) == (not valid)


@pytest.mark.slow
@given(_any_report(A), _any_report(B))
def test_an_upgrade_is_blocked_only_without_a_common_protocol(report: GatewayReport, other: GatewayReport) -> None:
    common = range(max(report.protocol_least, other.protocol_least), min(report.protocol, other.protocol) + 1)
    findings = list(check_failover("firmware", report, other, make_renewal("firmware").before, NOW))
    assert any(finding.blocking for finding in findings) == (not common)


def _renew(report: GatewayReport, kind: Kind) -> GatewayReport:
    fresh: dict[Kind, dict[str, Any]] = {
        "certificate": {"certificate": certificate(7)},
        "firmware": {"firmware": "5.3"},
        "extension": {"version": "0.2"},
    }
    return replace(report, boot="2", **fresh[kind])


@given(st.sampled_from(KINDS), st.lists(st.sampled_from(["work", "move", "restart a", "restart b"]), max_size=30))
def test_performing_each_current_step_in_turn_always_finishes_the_renewal(kind: Kind, happens: list[str]) -> None:
    """The role may move by itself and gateways may restart, at any time."""
    pair = {A: make_report(A), B: make_report(B)}
    active = A
    for event in [*happens, *["work"] * 4]:
        if event == "move":
            active = A if active == B else B
        elif event.startswith("restart"):
            node = A if event[-1] == "a" else B
            pair[node] = replace(pair[node], boot="2")
        else:
            step = next(
                (step for step in compute_progress(make_renewal(kind), pair, active, NOW).steps if step.state == "now"),
                None,
            )
            if step is None:
                continue
            if step.key == "failover":
                assert not any(
                    findings.blocking
                    for findings in check_failover(kind, pair[step.node_id], pair[active], make_renewal().before, NOW)
                )
                active = step.node_id
            else:
                pair[step.node_id] = _renew(pair[step.node_id], kind)
    assert compute_progress(make_renewal(kind), pair, active, NOW).finished


def test_renewal_steps_are_in_the_order_that_the_user_manual_describes() -> None:
    progress = compute_progress(make_renewal(), {A: make_report(A), B: make_report(B)}, A, NOW)
    assert [(step.key, step.node_id) for step in progress.steps] == [
        ("install", B),
        ("reboot", B),
        ("seen", B),
        ("failover", B),
        ("install", A),
        ("reboot", A),
        ("seen", A),
    ]


def test_a_new_certificate_counts_as_renewed_only_after_a_reboot() -> None:
    pair = {A: make_report(A), B: make_report(B, certificate=certificate(7))}
    assert [step.state for step in compute_progress(make_renewal(), pair, A, NOW).steps[:4]] == [
        "done",
        "now",
        "next",
        "next",
    ]


@pytest.mark.parametrize(
    ("changes", "note"),
    [
        ({}, "same"),
        ({"certificate": None}, "unseen"),
        ({"certificate": certificate(7, end=NOW - 1)}, "expired"),
        ({"certificate": certificate(7, start=NOW + 1)}, "not_yet"),
    ],
)
def test_renewal_step_that_cannot_complete_shows_the_reason(changes: dict[str, Any], note: str) -> None:
    pair = {A: make_report(A), B: make_report(B, boot="2", **changes)}
    assert {step.note for step in compute_progress(make_renewal(), pair, A, NOW).steps} == {"", note}


def test_a_new_certificate_with_missing_names_or_an_early_expiry_gives_warnings() -> None:
    lost = replace(certificate(7, end=NOW + 3 * DAY_S), names=("other.example",))
    findings = list(
        check_failover("certificate", make_report(B, certificate=lost), make_report(A), make_renewal().before, NOW)
    )
    assert [finding.key for finding in findings] == ["renewal_names", "renewal_soon"]
    assert not any(finding.blocking for finding in findings)


@pytest.mark.parametrize(
    ("left_s", "severity"),
    [
        (WARNING_DAYS * DAY_S, None),
        (WARNING_DAYS * DAY_S - 1, "warning"),
        (CRITICAL_DAYS * DAY_S, "warning"),
        (CRITICAL_DAYS * DAY_S - 1, "critical"),
        (-1, "critical"),
    ],
)
def test_alarm_severity_rises_as_the_certificates_expiry_nears(left_s: int, severity: str | None) -> None:
    assert certificate(1, end=NOW + left_s).severity(NOW) == severity
    assert certificate(1, start=NOW + 1).severity(NOW) == "critical"


@pytest.mark.parametrize("hours", [24, 160, 45 * 24, 90 * 24, 398 * 24])
def test_expiring_certificate_raises_an_alarm_only_after_its_regular_renewal_time(hours: int) -> None:
    life_s = hours * 3600
    short_lived = certificate(1, start=0, end=life_s)
    severities = [short_lived.severity(life_s * percent / 100) for percent in range(101)]
    assert set(severities[:70]) == {None}
    assert list(dict.fromkeys(severities)) == [None, "warning", "critical"]


# -- what is told ---------------------------------------------------------------------------------------------


@given(_any_report(A), st.sampled_from(KINDS))
def test_reports_and_renewals_round_trip_through_json(report: GatewayReport, kind: Kind) -> None:
    assert read(GatewayReport, write(report)) == report
    begun = replace(
        make_renewal(kind), before=(GatewayStateBeforeRenewal.of(report), GatewayStateBeforeRenewal.of(make_report(B)))
    )
    assert Renewal.from_dict(write(begun)) == begun
    assert Renewal.from_dict(write(replace(begun, ended_at="later"))).is_newer_than(begun)
    assert not begun.is_newer_than(begun)
    assert begun.is_newer_than(None)


_json = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner, max_size=3),
    max_leaves=5,
)


@pytest.mark.slow
@given(st.data())
def test_malformed_reports_and_renewals_are_refused(data: st.DataObject) -> None:
    for parse, valid in (
        (partial(read, GatewayReport), write(make_report(A))),
        (Renewal.from_dict, write(make_renewal())),
    ):
        key = data.draw(st.sampled_from(sorted(valid)))
        mangled = {**valid, key: data.draw(_json)}
        try:
            parsed: Any = parse(mangled)
        except ValueError:
            continue
        assert parse(write(parsed)) == parsed
    for nonsense in (None, [], "x", 7, {}, {"certificate": 7}, {"before": [1, 2]}):
        for parse in (partial(read, GatewayReport), Renewal.from_dict):
            with pytest.raises(ValueError):
                parse(nonsense)


def test_both_gateways_agree_which_of_two_simultaneous_renewals_is_newer() -> None:
    first = make_renewal()
    other = replace(make_renewal(), by="gateway-b")
    assert first.is_newer_than(other) != other.is_newer_than(first)
