# Alerts for Prometheus (R64). tests/node/admin/test_alerts.py lets each of them fire.
# A node that is cut off reports that all others are down. So an alert about such failures takes the
# minimum over all nodes, which is the report of the node that reaches the most others.
groups:
  - name: torpor
    rules:
      - alert: TorporNodeDown
        expr: up{job="torpor"} == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }} does not answer. Start its node again.
      - alert: TorporNodeUnheard
        expr: min by (job) (torpor_peers_known - torpor_peers_live) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            A node has been down for ten minutes. `torpor nodes` names it. Start it again, or
            retire it if it is gone for good.
      - alert: TorporNodeUnhealthy
        expr: max by (job, peer, reason) (torpor_peer_unhealthy) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.peer }} is up, but cannot host or lead databases ({{ $labels.reason }}).
            `torpor status` says what to do.
      - alert: TorporNoMajority
        expr: 2 * torpor_peers_live <= torpor_peers_known
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $labels.instance }} hears no majority of the nodes, and can create and repair
            nothing. Start the others, or look at the network.
      - alert: TorporClockWrong
        expr: abs(torpor_clock_offset_seconds) > 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: >-
            The clock of {{ $labels.instance }} differs from the cluster's time by
            {{ $value | humanizeDuration }}. Correct it, and check its NTP service.
      - alert: TorporClockUnconfirmed
        # Only NaN differs from itself.
        expr: torpor_clock_offset_seconds != torpor_clock_offset_seconds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }} has found no majority of clocks that agree, so nothing expires
            there. `torpor status` names the nodes that differ or are down.
      - alert: TorporDatabasesWithoutQuorum
        expr: min by (job) (torpor_databases_without_quorum) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $value }} databases cannot answer, since most of their machines are down. `torpor
            status` names these. Start them.
      - alert: TorporRequestsFail
        # A client's own mistakes, such as a violated constraint, have codes below 500. The last
        # condition keeps a few requests of a quiet cluster from paging anybody.
        expr: >-
          sum by (job) (rate(torpor_requests_total{code=~"5.."}[5m]))
          / sum by (job) (rate(torpor_requests_total[5m])) > 0.05
          and sum by (job) (increase(torpor_requests_total{code=~"5.."}[5m])) > 4
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $value | humanizePercentage }} of the requests fail, and not by their clients' fault.
            `torpor status` says why, and `torpor top --sort errors` for which databases.
      - alert: TorporRequestsSlow
        expr: >-
          histogram_quantile(0.9,
          sum by (job, le) (rate(torpor_request_duration_seconds_bucket[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            A tenth of the requests take {{ $value | humanizeDuration }} or longer. `torpor top`
            shows the slow databases and statements, and `torpor status` a lack of CPU time or slots.
      - alert: TorporCopiesMissing
        expr: >-
          min by (job) (torpor_databases_underreplicated) > 0
          and sum by (job) (max_over_time(torpor_repairs_in_progress[1m])) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value }} databases lack a copy, and nothing is repaired. `torpor status` says what
            they wait for.
      - alert: TorporConflict
        expr: max by (job) (torpor_databases_in_conflict) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            The copies of a database differ, or its name exists twice. `torpor status` says where
            the data is.
      - alert: TorporCertificateEndsSoon
        expr: torpor_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        labels: {severity: warning}
        annotations:
          summary: >-
            The certificate of {{ $labels.instance }} ends within three weeks. Renew it.
      - alert: TorporCertificateEnds
        expr: torpor_certificate_expiry_timestamp_seconds - time() < 3 * 86400
        labels: {severity: critical}
        annotations:
          summary: >-
            The certificate of {{ $labels.instance }} ends within three days. Renew it now.
      - alert: TorporDiskFills
        expr: predict_linear(torpor_disk_free_bytes[1h], 4 * 3600) < 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            At this pace the disk of {{ $labels.instance }} is full within four hours. `torpor
            databases --sort size` shows the largest databases.
      - alert: TorporWritesRefused
        expr: torpor_writes_refused == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $labels.instance }} takes no writes, since its disk is nearly full. Make room.
      - alert: TorporWakesFail
        expr: increase(torpor_wakes_failed_total{reason="not-started"}[15m]) > 2
        labels: {severity: critical}
        annotations:
          summary: >-
            Databases do not wake on {{ $labels.instance }}. `torpor status` there says which, and
            why.
      - alert: TorporWokenOften
        expr: max by (job) (torpor_database_hourly_wakes_max) > 20
        labels: {severity: info}
        annotations:
          summary: >-
            A database was woken {{ $value }} times in one hour. Find it with `torpor databases
            --sort wakes`, and let it sleep later with `torpor set`.
      - alert: TorporNoBackup
        expr: max by (job) (torpor_backup_missing) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            The cluster has no backup, or one of its nodes takes no part in it. Set `history.url` on
            all nodes, or accept that with `torpor backup waive`.
      - alert: TorporBucketBehind
        expr: torpor_bucket_lag_seconds > 240
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            The backup may lack the writes of the last {{ $value | humanizeDuration }}. `torpor status`
            on {{ $labels.instance }} says why.
      - alert: TorporBucketLagUnknown
        # Only NaN differs from itself.
        expr: torpor_bucket_lag_seconds != torpor_bucket_lag_seconds
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $labels.instance }} does not know whether the backup has all writes. `torpor status`
            says why.
      - alert: TorporBucketDamaged
        expr: torpor_bucket_faults > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: >-
            The backup is damaged, and {{ $labels.instance }} could not repair it. `torpor status`
            names the database or the object.
