# Cases for `promtool test rules`. Each names all alerts that fire; `ok` is a host beside the faulty one.
rule_files: [../../../../charts/dfnode/monitoring/alerts.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="p2p", instance="a"}', values: 1x4 0x30}
      - {series: 'dfnode_ready{job="p2p", instance="a"}', values: 0x4 stale}
      - {series: 'up{job="p2p", instance="ok"}', values: 1x25 0 0 1x9}
      - {series: 'dfnode_ready{job="p2p", instance="ok"}', values: 1x35}
      - {series: 'up{job="other", instance="ok"}', values: 0x35}
    promql_expr_test:
      - expr: &firing count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 27m
        exp_samples: [{labels: '{alertname="DfnodeDown", instance="a"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'dfnode_join_failed{job="p2p", instance="a"}', values: 1x20}
      - {series: 'dfnode_join_failed{job="p2p", instance="ok"}', values: 0x14 1x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="DfnodeCannotJoin", instance="a"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'dfnode_peers{job="p2p", instance="a"}', values: 0x20}
      - {series: 'dfnode_peers{job="p2p", instance="ok"}', values: 2x20}
      - {series: 'dfnode_peers{job="p2p", instance="ok2"}', values: 2x20}
      - {series: 'dfnode_peers{job="p2p", instance="ok3"}', values: 2x20}
      - {series: 'dfnode_peers{job="single", instance="ok"}', values: 0x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="DfnodeClusterSplit", instance="a"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'dfnode_peers_down{job="p2p", instance="a"}', values: 2x69 3x90}
      - {series: 'dfnode_peers_down{job="p2p", instance="b"}', values: 0x69 1x90}
    promql_expr_test:
      - expr: *firing
        eval_time: 85m
        exp_samples: [{labels: '{alertname="DfnodeHostsLost"}', value: 1}]
      - {expr: *firing, eval_time: 140m, exp_samples: []}

  - interval: 1m
    input_series:
      - {series: 'dfnode_downloads_total{job="p2p", instance="a"}', values: 0+10x30}
      - {series: 'dfnode_download_failures_total{job="p2p", instance="a", reason="timeout"}', values: 0+2x30}
      - {series: 'dfnode_downloads_total{job="p2p", instance="ok"}', values: 0+20x30}
      - {series: 'dfnode_download_failures_total{job="p2p", instance="ok", reason="timeout"}', values: 0+1x30}
      - {series: 'dfnode_download_failures_total{job="p2p", instance="ok", reason="not-found"}', values: 0+9x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: [{labels: '{alertname="DfnodeDownloadsFailing", instance="a"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'dfnode_download_first_byte_seconds_bucket{job="p2p", le="10.0"}', values: 0+5x30 160+10x30}
      - {series: 'dfnode_download_first_byte_seconds_bucket{job="p2p", le="30.0"}', values: 0+10x61}
      - {series: 'dfnode_download_first_byte_seconds_bucket{job="p2p", le="+Inf"}', values: 0+10x61}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: [{labels: '{alertname="DfnodeSlowFirstByte"}', value: 1}]
      - {expr: *firing, eval_time: 60m, exp_samples: []}

  - interval: 1m
    input_series:
      - {series: 'dfnode_download_bypasses_total{job="p2p", instance="a", reason="no-space"}', values: 0x5 1x5}
      - {series: 'dfnode_download_failures_total{job="p2p", instance="a", reason="no-space"}', values: 0x11}
      - {series: 'dfnode_download_bypasses_total{job="p2p", instance="ok", reason="no-space"}', values: 3x11}
      - {series: 'dfnode_download_bypasses_total{job="p2p", instance="ok", reason="source-only"}', values: 0+1x11}
      - {series: 'dfnode_download_failures_total{job="p2p", instance="ok", reason="no-space"}', values: 0x11}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="DfnodeCacheCannotStore", instance="a"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'dfnode_proxy_bypasses_total{job="p2p", instance="a", reason="distrust"}', values: 0x5 4x20}
      - {series: 'dfnode_proxy_bypasses_total{job="p2p", instance="ok", reason="no-content"}', values: 0+9x25}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="DfnodePullsNotShared", instance="a"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'dfnode_unconfirmed_downloads_total{job="files", instance="a"}', values: 0+1x20}
      - {series: 'dfnode_unconfirmed_downloads_total{job="images", instance="a"}', values: 0x20}
      - {series: 'dfnode_proxy_outage_responses_total{job="images", instance="a"}', values: 0+1x20}
      - {series: 'dfnode_unconfirmed_downloads_total{job="once", instance="ok"}', values: 0x14 1x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="DfnodeSourceDown"}', value: 2}]

  - interval: 1m
    input_series:
      - {series: 'dfnode_pins_missing{job="p2p", instance="a"}', values: 1x35}
      - {series: 'dfnode_pins_missing{job="p2p", instance="ok"}', values: 1x10 0x25}
    promql_expr_test:
      - expr: *firing
        eval_time: 35m
        exp_samples: [{labels: '{alertname="DfnodePinsMissing", instance="a"}', value: 1}]
