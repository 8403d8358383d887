# Alerts for the operators of one department's nodes.
# critical: page the on-call operator. warning: act within a few days.
groups:
  - name: concordat
    rules:
      - alert: ConcordatDown
        expr: up{job="concordat"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "The node is stopped, is hanging, or rejects the Prometheus token. Run `concordat-node doctor` there."

      - alert: ConcordatNotReady
        expr: concordat_ready == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot get records certified"
          description: "No data can be exchanged. Run `concordat-node doctor` there: the `ledger` check shows the cause."

      - alert: ConcordatRecordsRefused
        expr: concordat_check_state{check="ledger"} == 2 and ignoring(check) concordat_ready == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The records of {{ $labels.instance }} are refused"
          description: "Its record key is revoked. Run `concordat-node doctor` there: the `ledger` check gives the remedy."

      - alert: ConcordatCheckFailed
        expr: concordat_check_state{check!~"ledger|clocks|hsm|sources|peers|disk-latency"} == 2
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the check `{{ $labels.check }}` has failed"
          description: "Run `concordat-node doctor` there: the `{{ $labels.check }}` check gives the remedy."

      - alert: ConcordatSigningUnavailable
        expr: concordat_check_state{check="hsm"} == 2
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot sign with its hardware security module"
          description: "It refuses writes and exchanges. Run `concordat-node doctor` there: the `hsm` check gives the remedy."

      - alert: ConcordatClockUnconfirmed
        expr: concordat_clock_unconfirmed == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is on hold: its clock is more than 36 hours ahead of its trusted time"
          description: "If the clock is wrong, correct it. If it is right, run `concordat-node confirm-time` there."

      - alert: ConcordatClockSkew
        expr: concordat_clock_skew_seconds != 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The clock of {{ $labels.instance }} differs by {{ $value | humanizeDuration }} from most others"
          description: "Synchronize the clock, for example with chrony. Until then the node's records may be refused."

      # These checks cover only the last minute, so the rules also catch a problem that comes and goes.
      - alert: ConcordatDiskTooSlow
        expr: quantile_over_time(0.5, concordat_check_state{check="disk-latency"}[5m]) == 2
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} has stalled, or is too slow for leader elections"
          description: "If most voters share this storage, no records are certified. Move the node to a faster disk, or raise rpc.election_ticks on every voter. `concordat-node doctor` gives the value."

      - alert: ConcordatDiskSlow
        expr: quantile_over_time(0.75, concordat_check_state{check="disk-latency"}[15m]) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Disk syncs at {{ $labels.instance }} are slow"
          description: "Exchanges are delayed. Move the node to a faster disk, or stop the other programs that load this one. `concordat-node doctor` names the directory."

      - alert: ConcordatPeerDiskSlow
        expr: concordat_check_state{check="peer-disks"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Another voter reports a slow disk to {{ $labels.instance }}"
          description: "Run `concordat-node doctor` there: the `peer-disks` check names the department. Contact its operator."

      - alert: ConcordatFrequentElections
        expr: increase(concordat_leader_changes_total[15m]) > 10 or ignoring(check) quantile_over_time(0.5, concordat_check_state{check="elections"}[5m]) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} sees frequent leader elections"
          description: "Run `concordat-node doctor` there and on the other voters: the `elections` check reports slow disks, unreachable voters and pauses, each with a remedy."

      - alert: ConcordatSourceDown
        expr: concordat_source_up == 0 or increase(concordat_source_errors_total[10m]) > 5
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the source of {{ $labels.dataset }} is failing"
          description: "Other departments get no data from it. Run `concordat-node doctor` there: the `sources` check shows the cause."

      - alert: ConcordatSourceOverloaded
        expr: rate(concordat_source_shed_total[10m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} sheds requests for {{ $labels.dataset }}"
          description: "Its source cannot serve them in time. Run `concordat-node doctor` there: the `source-load` check gives the remedy."

      - alert: ConcordatNodeOverloaded
        expr: rate(concordat_exchanges_shed_total[10m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} sheds requests because it is short of CPU time"
          description: "Give the node a whole core, or add a node to the department."

      # Measured by the consumer, so these also cover a provider that is down.
      - alert: ConcordatProviderFailing
        expr: |
          (sum by (instance, provider) (increase(concordat_consumer_requests_total{outcome="failed"}[10m])) >= 3)
            / sum by (instance, provider) (increase(concordat_consumer_requests_total{outcome!="denied"}[10m]))
            > 0.05
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests from {{ $labels.instance }} to {{ $labels.provider }} failed in the last ten minutes"
          description: "Run `concordat-node doctor` there. If this node is healthy, contact the provider's operator."

      - alert: ConcordatProviderSlow
        expr: histogram_quantile(0.95, sum by (instance, provider, le) (rate(concordat_consumer_request_seconds_bucket[10m]))) > 2.5
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "One in 20 requests from {{ $labels.instance }} to {{ $labels.provider }} takes over {{ $value | humanizeDuration }}"
          description: "If all providers are slow, run `concordat-node doctor` there. Otherwise ask the provider's operator to check its sources."

      - alert: ConcordatProviderNodeEjected
        # The series exists only during an ejection, which lasts seconds and is renewed.
        expr: max_over_time(concordat_provider_node_ejected[5m]) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} avoids a node of {{ $labels.provider }}"
          description: "Requests to that node keep failing. Run `concordat-node doctor` there: the `providers` check gives the error. Contact the provider's operator."

      - alert: ConcordatDepartmentUnreachable
        expr: concordat_peers_connected == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $labels.department }}"
          description: "If other departments can reach it, check the network. Otherwise contact its operator."

      - alert: ConcordatDiskFillingUp
        expr: predict_linear(concordat_disk_free_bytes[6h], 7 * 86400) < 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The disk of `{{ $labels.directory }}` at {{ $labels.instance }} will be full within a week"
          description: "Free up space, or enlarge the disk. A node stops when its disk is full."

      - alert: ConcordatTokenExpires
        expr: 0 < concordat_token_expires_timestamp_seconds - time() < 7 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The token {{ $labels.token }} at {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Replace it with `concordat-node token rotate NAME`, and configure it in the application."

      - alert: ConcordatCertificateExpires
        expr: 0 < concordat_certificate_expires_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Check why it was not renewed. The node reloads the new file automatically."

      - alert: ConcordatBackupOld
        expr: concordat_check_state{check="backup"} > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no backup from the last three days"
          description: "Run `concordat-node backup` now, and check why the daily backup does not run."

      - alert: ConcordatUsageIndexLate
        expr: concordat_usage_index_delay_seconds > ignoring(department) group_left concordat_delay_limit_seconds
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a usage index of {{ $labels.department }} has been pending for {{ $value | humanizeDuration }}"
          description: "Access logs lack the latest accesses. Run `concordat-node doctor` there: the `usage-index` check gives the details and the remedy."

      - alert: ConcordatRecountLate
        expr: concordat_recount_delay_seconds > ignoring(department) group_left concordat_delay_limit_seconds
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a recount that involves {{ $labels.department }} has been pending for {{ $value | humanizeDuration }}"
          description: "An omitted access would go unnoticed. Run `concordat-node doctor` there: the `recount` check gives the details and the remedy."

      - alert: ConcordatDestructionLate
        expr: concordat_destruction_delay_seconds > ignoring(department) group_left concordat_delay_limit_seconds
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a destruction at {{ $labels.department }} has been pending for {{ $value | humanizeDuration }}"
          description: "Personal data is kept beyond its retention. Run `concordat-node doctor` there: the `destruction` check gives the details and the remedy."

      - alert: ConcordatOutdated
        expr: concordat_check_state{check="version"} == 1
        for: 1d
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not run the newest version of Concordat"
          description: "Run `concordat-node doctor` there: the `version` check gives the remedy. Otherwise the node may go out of service."

      - alert: ConcordatAlarm
        expr: concordat_check_state{check=~"alarm|mail|department|voters"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the check `{{ $labels.check }}` has a warning"
          description: "Run `concordat-node doctor` there: the `{{ $labels.check }}` check gives the remedy."

      - alert: ConcordatSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(concordat_certification_seconds_bucket[10m]))) > 2
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} waits {{ $value | humanizeDuration }} for certificates"
          description: "Run `concordat-node doctor` there: it names slow disks, also those of other voters, and unreachable departments."
