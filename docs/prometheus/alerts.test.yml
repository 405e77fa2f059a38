# promtool test rules alerts.test.yml
rule_files: [alerts.yml]
tests:
  - interval: 1m
    # Healthy for ten minutes, then everything goes wrong.
    input_series:
      - { series: 'up{job="lifeboat",instance="a3"}', values: 1x10 0x40 }
      - { series: 'lifeboat_ready{job="lifeboat",instance="a1"}', values: 1x10 0x40 }
      - { series: 'lifeboat_ups_on_battery{job="lifeboat",instance="a1"}', values: 0x10 1x40 }
      - { series: 'lifeboat_ups_on_battery{job="lifeboat",instance="a2"}', values: 0x10 1x40 }
      - { series: 'lifeboat_daemon_problems{job="lifeboat",instance="a1",code="on-battery"}', values: _x11 1x40 }
      - { series: 'lifeboat_daemon_problems{job="lifeboat",instance="a1",code="hook-failed"}', values: _x11 1x40 }
      - { series: 'lifeboat_evacuation_slack_seconds{job="lifeboat",instance="a1",evacuation="7"}', values: 60x10 -5x40 }
      - { series: 'lifeboat_evacuation_late_vms{job="lifeboat",instance="a2",evacuation="7"}', values: 0x10 1x40 }
      - { series: 'lifeboat_vms_in_doubt{job="lifeboat",instance="a1"}', values: 0x10 1x40 }
      - { series: 'lifeboat_vms_duplicated{job="lifeboat",instance="a1"}', values: 0x50 }
      - { series: 'lifeboat_replica_overdue{job="lifeboat",instance="a1",vm="web",uuid="1"}', values: 0x10 1x40 }
      - { series: 'lifeboat_replica_overdue{job="lifeboat",instance="a1",vm="db",uuid="2"}', values: 0x10 1x40 }
      - { series: 'lifeboat_replica_overdue{job="lifeboat",instance="a2",vm="mail",uuid="3"}', values: 0x50 }
      - { series: 'lifeboat_vms_in_conflict{job="lifeboat",instance="a1"}', values: 0x10 1x40 }
      - { series: 'lifeboat_vms_in_conflict{job="lifeboat",instance="b1"}', values: 0x10 1x40 }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 10m
        exp_samples: []
      # One alert of each kind, however many hosts report it.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples:
          - { labels: '{alertname="LifeboatDown"}', value: 1 }
          - { labels: '{alertname="LifeboatNotReady"}', value: 1 }
          - { labels: '{alertname="LifeboatServiceProblem"}', value: 1 }
          - { labels: '{alertname="LifeboatOnBattery"}', value: 1 }
          - { labels: '{alertname="LifeboatEvacuationAtRisk"}', value: 1 }
          - { labels: '{alertname="LifeboatVmInDoubt"}', value: 1 }
          - { labels: '{alertname="LifeboatReplicaOverdue"}', value: 1 }
          - { labels: '{alertname="LifeboatVmConflict"}', value: 1 }
  - interval: 1m
    # Seen from the safe site alone: an outage, the loss of the other site, and a recovery.
    input_series:
      - { series: 'lifeboat_hosts_on_battery{job="lifeboat",instance="b1"}', values: 2x10 0x40 }
      - { series: 'lifeboat_vms_stranded{job="lifeboat",instance="b1"}', values: 0x10 3x30 0x10 }
    promql_expr_test:
      - expr: &critical count by (alertname) (ALERTS{alertstate="firing",severity="critical"})
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="LifeboatOnBattery"}', value: 1 }]
      - expr: *critical
        eval_time: 40m
        exp_samples: [{ labels: '{alertname="LifeboatVmsStranded"}', value: 1 }]
      - expr: *critical
        eval_time: 45m
        exp_samples: []
  - interval: 1m
    # Both sites report the same verdict. Site a is neglected for forty minutes, and then put right.
    input_series:
      - { series: 'lifeboat_survival_vms{job="lifeboat",instance="a1",site="a",disaster="site_loss",level="good"}', values: 9x60 }
      - { series: 'lifeboat_survival_vms{job="lifeboat",instance="a1",site="a",disaster="site_loss",level="accepted"}', values: 1x60 }
      - { series: 'lifeboat_survival_vms{job="lifeboat",instance="a1",site="a",disaster="site_loss",level="bad"}', values: &neglected 0x10 1x40 0x10 }
      - { series: 'lifeboat_survival_vms{job="lifeboat",instance="b1",site="a",disaster="site_loss",level="bad"}', values: *neglected }
      - { series: 'lifeboat_survival_rpo_missed_vms{job="lifeboat",instance="a1",site="a"}', values: *neglected }
      - { series: 'lifeboat_survival_unprotected_vms{job="lifeboat",instance="b1",site="a"}', values: *neglected }
      - { series: 'lifeboat_survival_test_failed_vms{job="lifeboat",instance="a1",site="a"}', values: *neglected }
      - { series: 'lifeboat_survival_test_due_vms{job="lifeboat",instance="a1",site="a"}', values: 0x10 2x40 0x10 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 10m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples:
          - { labels: '{alertname="LifeboatRpoMissed"}', value: 1 }
          - { labels: '{alertname="LifeboatWouldNotSurvive"}', value: 1 }
          - { labels: '{alertname="LifeboatTestFailed"}', value: 1 }
          - { labels: '{alertname="LifeboatTestOverdue"}', value: 1 }
          - { labels: '{alertname="LifeboatVmUnprotected"}', value: 1 }
      - { expr: ALERTS, eval_time: 55m, exp_samples: [] }
  - interval: 1m
    # Failover is unarmed for a moment and then for long. Later it is blocked, and at last paused.
    input_series:
      - { series: 'lifeboat_survival_failover_vms{job="lifeboat",instance="a1",site="a",state="armed"}', values: 1x360 }
      - { series: 'lifeboat_survival_failover_vms{job="lifeboat",instance="a1",site="a",state="unarmed"}', values: &unarmed 1x5 0x4 1x19 0x330 }
      - { series: 'lifeboat_survival_failover_vms{job="lifeboat",instance="b1",site="a",state="unarmed"}', values: *unarmed }
      - { series: 'lifeboat_daemon_problems{job="lifeboat",instance="b1",code="failover-unarmed"}', values: _x11 1x19 stale }
      - { series: 'lifeboat_survival_failover_vms{job="lifeboat",instance="b1",site="a",state="blocked"}', values: 0x40 2x9 0x310 }
      - { series: 'lifeboat_survival_failover_vms{job="lifeboat",instance="b1",site="a",state="paused"}', values: 0x60 3x289 0x10 }
    promql_expr_test:
      - { expr: &firing 'count by (alertname, severity) (ALERTS{alertstate="firing"})', eval_time: 5m, exp_samples: [] }
      - expr: *firing
        eval_time: 25m
        exp_samples: [{ labels: '{alertname="LifeboatFailoverUnarmed",severity="warning"}', value: 1 }]
      - expr: *firing
        eval_time: 45m
        exp_samples: [{ labels: '{alertname="LifeboatFailoverBlocked",severity="critical"}', value: 1 }]
      - { expr: *firing, eval_time: 4h, exp_samples: [] }
      - expr: *firing
        eval_time: 5h30m
        exp_samples: [{ labels: '{alertname="LifeboatFailoverPaused",severity="warning"}', value: 1 }]
      - { expr: ALERTS, eval_time: 6h, exp_samples: [] }
  - interval: 1m
    # During an evacuation, which has no verdict, a host loses the arbiter and then its lease.
    input_series:
      - { series: 'lifeboat_daemon_problems{job="lifeboat",instance="a1",code="arbiter-unreachable"}', values: 1x30 }
      - { series: 'lifeboat_daemon_problems{job="lifeboat",instance="a1",code="lease-lost"}', values: _x10 1x20 }
      - { series: 'lifeboat_daemon_problems{job="lifeboat",instance="b1",code="failover-blocked"}', values: _x10 1x20 }
      - { series: 'lifeboat_daemon_problems{job="lifeboat",instance="b2",code="failover-unarmed"}', values: _x10 1x20 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples: [{ labels: '{alertname="LifeboatServiceProblem",severity="warning"}', value: 1 }]
      - expr: *firing
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="LifeboatServiceProblem",severity="warning"}', value: 1 }
          - { labels: '{alertname="LifeboatLeaseLost",severity="critical"}', value: 1 }
          - { labels: '{alertname="LifeboatFailoverBlocked",severity="critical"}', value: 1 }
          - { labels: '{alertname="LifeboatFailoverUnarmed",severity="warning"}', value: 1 }
