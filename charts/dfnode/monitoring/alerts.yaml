# Alert rules for Prometheus. They take each scrape job for one cluster. See docs/book/monitor.md.
groups:
  - name: dfnode
    rules:
      # No node can know these two, so only Prometheus finds them.
      - alert: DfnodeDown
        expr: up == 0 and on (job, instance) count_over_time(dfnode_ready[1d])
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "dfnode on {{ $labels.instance }} does not answer"
          description: Its host's downloads and pulls may go to the source, or fail. Read the node's log.

      - alert: DfnodeClusterSplit
        expr: dfnode_peers + 1 < on (job) group_left () 0.75 * count by (job) (dfnode_peers)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "dfnode on {{ $labels.instance }} sees only a part of its cluster"
          description: The source sends each part its own copy. Run `dfnode doctor --all`.

      # The others show the nodes' list of problems. A single failure stays in that for 15 minutes, and a bypass for
      # an hour, so a longer `for` means that it has happened again.
      - alert: DfnodeCannotJoin
        expr: max by (job, instance, kind) (dfnode_problems{kind="cannot-join"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "dfnode on {{ $labels.instance }} cannot join its cluster"
          description: "`dfnode status --all` names the cause and the remedy."

      - alert: DfnodeHostsLost
        expr: max by (job, kind) (dfnode_problems{kind="host-down", severity="error"}) > 0
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "Many members of {{ $labels.job }}, or one that a pin needs, have stopped answering"
          description: "`dfnode status --all` names the cause and the remedy."

      - alert: DfnodePullsFailing
        expr: max by (job, instance, kind) (dfnode_problems{kind="failed-pulls", severity="error"}) > 0
        for: 16m
        labels: {severity: warning}
        annotations:
          summary: "Pulls through dfnode on {{ $labels.instance }} keep failing"
          description: "`dfnode status --all` names the cause and the remedy."

      - alert: DfnodeDownloadsFailing
        expr: max by (job, instance, kind) (dfnode_problems{kind=~"failed-downloads|stalled-downloads"}) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "Downloads on {{ $labels.instance }} keep failing, or make no progress"
          description: "`dfnode status --all` names the cause and the remedy."

      - alert: DfnodeSlowFirstByte
        expr: max by (job, kind) (dfnode_problems{kind="slow-source"}) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "Downloads in {{ $labels.job }} keep waiting for a slow source"
          description: "`dfnode status --all` names the cause and the remedy."

      - alert: DfnodeCacheCannotStore
        expr: max by (job, instance, kind) (dfnode_problems{kind=~"disk-full|no-room"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Files do not fit the cache on {{ $labels.instance }}"
          description: "`dfnode status --all` names the cause and the remedy."

      - alert: DfnodePullsNotShared
        expr: max by (job, instance, kind) (dfnode_problems{kind="unshared-pulls"}) > 0
        for: 16m
        labels: {severity: warning}
        annotations:
          summary: "The pulls of an engine on {{ $labels.instance }} keep going past the cluster"
          description: "`dfnode status --all` names the cause and the remedy."

      - alert: DfnodeRequestsNotShared
        expr: max by (job, kind) (dfnode_problems{kind="bypass"}) > 0
        for: 65m
        labels: {severity: info}
        annotations:
          summary: "Requests in {{ $labels.job }} keep going past the cluster"
          description: "`dfnode status --all` names the cause and the remedy."

      - alert: DfnodeSourceDown
        expr: max by (job, kind) (dfnode_problems{kind="upstream-down"}) > 0
        for: 20m
        labels: {severity: info}
        annotations:
          summary: "A source or registry of {{ $labels.job }} is down"
          description: "`dfnode status --all` names the cause and the remedy."

      - alert: DfnodePinsMissing
        expr: max by (job, kind) (dfnode_problems{kind=~"pin-lost|pin-short"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Pins or shares of {{ $labels.job }} are short or lost"
          description: "`dfnode status --all` names the cause and the remedy."

      - alert: DfnodeWrongClock
        expr: max by (job, instance, kind) (dfnode_problems{kind="wrong-clock"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is wrong"
          description: "`dfnode status --all` names the cause and the remedy."

      - alert: DfnodeMembersNotReporting
        expr: max by (job, kind) (dfnode_problems{kind=~"host-silent|too-old"}) > 0
        for: 60m
        labels: {severity: info}
        annotations:
          summary: "Members of {{ $labels.job }} do not report"
          description: "`dfnode status --all` names the cause and the remedy."

      - alert: DfnodeMisconfigured
        expr: max by (job, kind) (dfnode_problems{kind=~"unsafe-key|parent-unused|cpu-starved|setting-overridden|far-apart|warning"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Hosts of {{ $labels.job }} have the problem {{ $labels.kind }}"
          description: "`dfnode status --all` names the cause and the remedy."
