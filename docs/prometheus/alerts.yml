# Alert rules for Lifeboat. They assume a scrape job named "lifeboat".
groups:
  - name: lifeboat
    rules:
      - alert: LifeboatDown
        expr: up{job="lifeboat"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The daemon at {{ $labels.instance }} does not answer. Run `lifeboat doctor` there."

      - alert: LifeboatNotReady
        expr: lifeboat_ready == 0 or lifeboat_component_up == 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} could not be evacuated. Run `lifeboat doctor` there."

      - alert: LifeboatServiceProblem
        expr: lifeboat_daemon_problems{code!~"on-battery|failover-unarmed|failover-blocked|lease-lost"} > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.code }}. Run `lifeboat status` there."

      - alert: LifeboatOnBattery
        expr: max by (job) (lifeboat_hosts_on_battery) > 0 or count by (job) (lifeboat_ups_on_battery == 1)
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Hosts on battery: {{ $value }}. Run `lifeboat status`."

      - alert: LifeboatVmsStranded
        expr: max by (job) (lifeboat_vms_stranded) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "VMs on lost hosts that run nowhere else: {{ $value }}. Run `lifeboat status` on a reachable host."

      - alert: LifeboatEvacuationAtRisk
        expr: >
          count by (job, evacuation) (
            lifeboat_evacuation_slack_seconds < 0
            or lifeboat_evacuation_deadline_seconds <= 0
            or lifeboat_evacuation_late_vms > 0
            or lifeboat_evacuation_blocked_vms > 0
          )
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Evacuation {{ $labels.evacuation }} may leave VMs behind. Run `lifeboat report`."

      - alert: LifeboatVmInDoubt
        expr: max by (job) (lifeboat_vms_in_doubt + lifeboat_vms_duplicated) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A VM's location is uncertain, or it runs twice. Run `lifeboat status`."

      - alert: LifeboatVmConflict
        expr: max by (job) (lifeboat_vms_in_conflict) > 0
        labels: { severity: critical }
        annotations:
          summary: "VMs that several hosts own: {{ $value }}. Run `lifeboat owners`, then `lifeboat resolve`."

      - alert: LifeboatReplicaOverdue
        expr: count by (job, instance) (lifeboat_replica_overdue == 1)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Overdue replicas of the VMs at {{ $labels.instance }}: {{ $value }}. Run `lifeboat replicas`."

      - alert: LifeboatRpoMissed
        expr: max by (job, site) (lifeboat_survival_rpo_missed_vms) > 0
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "VMs of site {{ $labels.site }} that would lose more data than planned: {{ $value }}. Run `lifeboat replicas`."

      - alert: LifeboatWouldNotSurvive
        expr: max by (job, site, disaster) (lifeboat_survival_vms{level="bad"}) > 0
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "VMs of site {{ $labels.site }} that would not survive a {{ $labels.disaster }}: {{ $value }}. Run `lifeboat doctor`."

      - alert: LifeboatTestFailed
        expr: max by (job, site) (lifeboat_survival_test_failed_vms) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "VMs of site {{ $labels.site }} that failed their last test recovery: {{ $value }}. Run `lifeboat replicas`."

      - alert: LifeboatTestOverdue
        expr: max by (job, site) (lifeboat_survival_test_due_vms - lifeboat_survival_test_failed_vms) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "VMs of site {{ $labels.site }} without a recent test that has passed: {{ $value }}. Run `lifeboat recover --test`."

      - alert: LifeboatVmUnprotected
        expr: max by (job, site) (lifeboat_survival_unprotected_vms) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "VMs of site {{ $labels.site }} without a replica: {{ $value }}. Run `lifeboat doctor`."

      # The survival metrics are absent during an evacuation, so these two rules use the problem codes.
      # The daemon leaves out what passes by itself, so this one does not wait.
      - alert: LifeboatFailoverUnarmed
        expr: max by (job) (lifeboat_daemon_problems{code="failover-unarmed"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "A VM that has opted in to failover would not be recovered unattended. Run `lifeboat failover`."

      - alert: LifeboatFailoverBlocked
        expr: >
          max by (job) (
            lifeboat_survival_failover_vms{state="blocked"}
            or lifeboat_daemon_problems{code="failover-blocked"}
          ) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The host of a VM is lost, and its failover waits for an operator. Run `lifeboat failover` on a reachable host."

      - alert: LifeboatFailoverPaused
        expr: max by (job) (lifeboat_survival_failover_vms{state="paused"}) > 0
        for: 4h
        labels: { severity: warning }
        annotations:
          summary: "Failover has been paused for hours. Run `lifeboat failover resume`."

      - alert: LifeboatLeaseLost
        expr: lifeboat_daemon_problems{code="lease-lost"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no lease, and cannot run the VMs that fail over unattended. Run `lifeboat failover` there."
