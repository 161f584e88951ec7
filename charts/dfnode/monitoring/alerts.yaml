# Alert rules for Prometheus. They take each scrape job for one cluster. See docs/guides/monitoring.md.
groups:
  - name: dfnode
    rules:
      - alert: DfnodeDown
        expr: up == 0 and on (job, instance) count_over_time(dfnode_ready[1d])
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "dfnode on {{ $labels.instance }} does not answer"
          description: Its host's downloads and pulls may go to the source, or fail. Read the node's log.

      - alert: DfnodeCannotJoin
        expr: dfnode_join_failed == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "dfnode on {{ $labels.instance }} cannot join its cluster"
          description: It shares nothing. `dfnode status` on that host says why.

      - alert: DfnodeClusterSplit
        expr: dfnode_peers + 1 < on (job) group_left () 0.75 * count by (job) (dfnode_peers)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "dfnode on {{ $labels.instance }} sees only a part of its cluster"
          description: The source sends each part its own copy. Run `dfnode doctor --all`.

      - alert: DfnodeHostsLost
        expr: min by (job) (dfnode_peers_down - dfnode_peers_down offset 1h) > 0
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "{{ $value }} members of {{ $labels.job }} have left or stopped answering within an hour"
          description: Files that only they held come from the source again. `dfnode hosts` names them.

      # A wrong URL or credential is the caller's own fault, and is left out.
      - alert: DfnodeDownloadsFailing
        expr: |
          sum by (job, instance) (
            increase(dfnode_download_failures_total{reason!~"not-found|refused|usage|stopping"}[15m])
          ) > 2 + 0.1 * sum by (job, instance) (increase(dfnode_downloads_total[15m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "More than a tenth of the downloads on {{ $labels.instance }} fail"
          description: The node's log has a line "download failed" with the URL and the error of each.

      - alert: DfnodeSlowFirstByte
        expr: |
          histogram_quantile(0.9, sum by (job, le) (rate(dfnode_download_first_byte_seconds_bucket[15m]))) > 10
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A tenth of the downloads in {{ $labels.job }} wait more than 10 s for their first byte"
          description: The nodes' logs say what a download "is waiting for".

      - alert: DfnodeCacheCannotStore
        expr: |
          sum by (job, instance) (increase(dfnode_download_bypasses_total{reason="no-space"}[30m]))
            + sum by (job, instance) (increase(dfnode_download_failures_total{reason="no-space"}[30m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Files do not fit the cache on {{ $labels.instance }}"
          description: The host reads them from the source by itself. Free its disk, or raise `cache-size`.

      # These reasons come from the set-up of a host, and last until somebody mends it.
      - alert: DfnodePullsNotShared
        expr: |
          sum by (job, instance, reason) (increase(dfnode_proxy_bypasses_total{
            reason=~"no-authority|untrusted-host|distrust|mirror-login|no-key|node-failed"
          }[1h])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Requests on {{ $labels.instance }} go past the cluster: {{ $labels.reason }}"
          description: "`dfnode doctor` on that host names the server and the remedy."

      - alert: DfnodeSourceDown
        expr: |
          sum by (job) (increase(dfnode_unconfirmed_downloads_total[10m])) > 0
            or sum by (job) (increase(dfnode_proxy_outage_responses_total[10m])) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.job }} serves versions that their source has not confirmed"
          description: A source or registry is down, so callers get the newest version that the cluster has.

      - alert: DfnodePinsMissing
        expr: dfnode_pins_missing > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot hold {{ $value }} of its pins"
          description: "`dfnode status` on that host says why."
