# Unit tests of `deploy/prometheus/rules.yaml` for `promtool test rules`.
rule_files: [../../../deploy/prometheus/rules.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="dockless", instance="a"}', values: "1 1 0x20" }
      - { series: 'dockless_http_requests_total{instance="b", status="200"}', values: "0+90x30" }
      - { series: 'dockless_http_requests_total{instance="b", status="503"}', values: "0+10x30" }
      - { series: 'dockless_http_requests_total{instance="c", status="404"}', values: "0+50x30" }
      - { series: 'dockless_disk_free_bytes{instance="b"}', values: "1073741824x30" }
      - { series: 'dockless_disk_free_bytes{instance="c"}', values: "107374182400x30" }
      - { series: 'dockless_cluster_writable{instance="c"}', values: "1x5 0x20" }
      - { series: 'dockless_problems{instance="b", code="bucket", impact="changes"}', values: "1x30" }
      - { series: 'dockless_problems{instance="c", code="disk", impact="changes"}', values: "0x30" }
      - { series: 'dockless_problems{instance="c", code="snapshots", impact="warning"}', values: "1x30" }
    alert_rule_test:
      - eval_time: 20m
        alertname: DocklessNotReady
        exp_alerts:
          - exp_labels: { severity: critical, instance: b, code: bucket, impact: changes }
            exp_annotations:
              summary: "b is not ready: bucket"
              description: "`dockless status` says what is wrong, what follows and what to do."
      - eval_time: 20m
        alertname: DocklessProblem
        exp_alerts:
          - exp_labels: { severity: warning, instance: c, code: snapshots, impact: warning }
            exp_annotations:
              summary: "c has a problem: snapshots"
              description: "`dockless status` says what is wrong, what follows and what to do."
      - { eval_time: 1m, alertname: DocklessDown, exp_alerts: [] }
      - eval_time: 10m
        alertname: DocklessDown
        exp_alerts:
          - exp_labels: { severity: critical, job: dockless, instance: a }
            exp_annotations: { summary: "a does not answer" }
      - eval_time: 15m
        alertname: DocklessServerErrors
        exp_alerts:
          - exp_labels: { severity: critical, instance: b }
            exp_annotations:
              summary: "b fails to answer more than 1 % of the requests"
              description: "`dockless status` names the problems of the node."
      - eval_time: 10m
        alertname: DocklessDiskAlmostFull
        exp_alerts:
          - exp_labels: { severity: warning, instance: b }
            exp_annotations:
              summary: "b has 1GiB of free disk space"
              description: "Pushes are refused before less than `storage.reserve` is free. `dockless du` shows what takes how much."
      - { eval_time: 4m, alertname: DocklessClusterNotWritable, exp_alerts: [] }
      - eval_time: 10m
        alertname: DocklessClusterNotWritable
        exp_alerts:
          - exp_labels: { severity: critical, instance: c }
            exp_annotations:
              summary: "The cluster takes no changes, as c sees it"
              description: "Most of its nodes must answer each other: `dockless cluster status`."
