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
      - {series: 'dfnode_problems{job="p2p", instance="a", kind="cannot-join", severity="error"}', values: 1x10 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="DfnodeCannotJoin", instance="a"}', value: 1}]
      - {expr: *firing, eval_time: 12m, exp_samples: []}

  - interval: 1m
    input_series:
      - {series: 'dfnode_problems{job="p2p", instance="a", kind="host-down", severity="error"}', values: 1x10 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="DfnodeHostsLost"}', value: 1}]
      - {expr: *firing, eval_time: 12m, exp_samples: []}

  - interval: 1m
    input_series:
      - {series: 'dfnode_problems{job="p2p", instance="a", kind="failed-pulls", severity="error"}', values: 1x16 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - expr: *firing
        eval_time: 16m
        exp_samples: [{labels: '{alertname="DfnodePullsFailing", instance="a"}', value: 1}]
      - {expr: *firing, eval_time: 18m, exp_samples: []}

  - interval: 1m
    input_series:
      - {series: 'dfnode_problems{job="p2p", instance="a", kind="failed-downloads", severity="error"}', values: 1x20 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 19m, exp_samples: []}
      - expr: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="DfnodeDownloadsFailing", instance="a"}', value: 1}]
      - {expr: *firing, eval_time: 22m, exp_samples: []}

  - interval: 1m
    input_series:
      - {series: 'dfnode_problems{job="p2p", instance="a", kind="slow-source", severity="error"}', values: 1x20 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 19m, exp_samples: []}
      - expr: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="DfnodeSlowFirstByte"}', value: 1}]
      - {expr: *firing, eval_time: 22m, exp_samples: []}

  - interval: 1m
    input_series:
      - {series: 'dfnode_problems{job="p2p", instance="a", kind="disk-full", severity="error"}', values: 1x5 0x5}
      - {series: 'dfnode_problems{job="p2p", instance="a", kind="no-room", severity="error"}', values: 1x5 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="DfnodeCacheCannotStore", instance="a"}', value: 2}]
      - {expr: *firing, eval_time: 7m, exp_samples: []}

  - interval: 1m
    input_series:
      - {series: 'dfnode_problems{job="p2p", instance="a", kind="unshared-pulls", severity="error"}', values: 1x16 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - expr: *firing
        eval_time: 16m
        exp_samples: [{labels: '{alertname="DfnodePullsNotShared", instance="a"}', value: 1}]
      - {expr: *firing, eval_time: 18m, exp_samples: []}

  - interval: 1m
    input_series:
      - {series: 'dfnode_problems{job="p2p", instance="a", kind="bypass", severity="error"}', values: 1x65 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 64m, exp_samples: []}
      - expr: *firing
        eval_time: 65m
        exp_samples: [{labels: '{alertname="DfnodeRequestsNotShared"}', value: 1}]
      - {expr: *firing, eval_time: 67m, exp_samples: []}

  - interval: 1m
    input_series:
      - {series: 'dfnode_problems{job="p2p", instance="a", kind="upstream-down", severity="error"}', values: 1x20 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 19m, exp_samples: []}
      - expr: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="DfnodeSourceDown"}', value: 1}]
      - {expr: *firing, eval_time: 22m, exp_samples: []}

  - interval: 1m
    input_series:
      - {series: 'dfnode_problems{job="p2p", instance="a", kind="pin-lost", severity="error"}', values: 1x30 0x5}
      - {series: 'dfnode_problems{job="p2p", instance="a", kind="pin-short", severity="error"}', values: 1x30 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 29m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples: [{labels: '{alertname="DfnodePinsMissing"}', value: 2}]
      - {expr: *firing, eval_time: 32m, exp_samples: []}

  - interval: 1m
    input_series:
      - {series: 'dfnode_problems{job="p2p", instance="a", kind="wrong-clock", severity="error"}', values: 1x10 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="DfnodeWrongClock", instance="a"}', value: 1}]
      - {expr: *firing, eval_time: 12m, exp_samples: []}

  - interval: 1m
    input_series:
      - {series: 'dfnode_problems{job="p2p", instance="a", kind="host-silent", severity="error"}', values: 1x60 0x5}
      - {series: 'dfnode_problems{job="p2p", instance="a", kind="too-old", severity="error"}', values: 1x60 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 59m, exp_samples: []}
      - expr: *firing
        eval_time: 60m
        exp_samples: [{labels: '{alertname="DfnodeMembersNotReporting"}', value: 2}]
      - {expr: *firing, eval_time: 62m, exp_samples: []}

  - interval: 1m
    input_series:
      - {series: 'dfnode_problems{job="p2p", instance="a", kind="unsafe-key", severity="error"}', values: 1x15 0x5}
      - {series: 'dfnode_problems{job="p2p", instance="a", kind="parent-unused", severity="error"}', values: 1x15 0x5}
      - {series: 'dfnode_problems{job="p2p", instance="a", kind="setting-overridden", severity="error"}', values: 1x15 0x5}
      - {series: 'dfnode_problems{job="p2p", instance="a", kind="warning", severity="error"}', values: 1x15 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="DfnodeMisconfigured"}', value: 4}]
      - {expr: *firing, eval_time: 17m, exp_samples: []}
