# Alert rules for pairs of gateways. The label `site` names the pair.
groups:
  - name: hsmx-cluster
    rules:
      - alert: GuestsOffline
        expr: max by (site) (hsmx_cluster_verdict{state=~"offline|partly_offline"}) == 1
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "Guests of {{ $labels.site }} are offline."}
      - alert: GuestsMayBeOffline
        expr: min by (site) (hsmx_cluster_verdict{state="unknown"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "No gateway of {{ $labels.site }} can tell whether guests are online."}
      - alert: GatewayDown
        expr: >-
          up{job="gateways"} == 0 unless on (site)
          (hsmx_cluster_alarm{key="maintenance"} and on (instance) hsmx_cluster_role{role="active"} == 1)
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} or its agent does not answer."}
      - alert: NotOneActiveGateway
        expr: sum by (site) (hsmx_cluster_role{role="active"}) != 1
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $value }} gateways of {{ $labels.site }} are active."}
      - alert: FailoverWouldNotWork
        expr: >-
          min by (site) (hsmx_cluster_ready) == 0 unless on (site)
          (hsmx_cluster_maintenance == 1 or hsmx_cluster_alarm{key="maintenance"})
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.site }} has no redundancy."}
      - alert: ClusterAlarm
        expr: hsmx_cluster_alarm{key!~"maintenance|restart"} == 1 unless on (instance, key) hsmx_cluster_alarm_cause
        for: 2m
        annotations: {summary: "{{ $labels.instance }} has the alarm {{ $labels.key }}."}
      - alert: FrequentTakeovers
        expr: max by (site) (increase(hsmx_cluster_takeovers_total[1h])) > 3
        labels: {severity: warning}
        annotations: {summary: "The role moves back and forth at {{ $labels.site }}."}
