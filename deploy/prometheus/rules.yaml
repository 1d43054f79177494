# Alerts about nodes of Dockless, for `rule_files` of Prometheus. They expect a scrape job with the name `dockless`.
groups:
  - name: dockless
    rules:
      - alert: DocklessDown
        expr: up{job="dockless"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer"

      - alert: DocklessNotReady
        expr: dockless_problems{impact!="warning"} > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is not ready: {{ $labels.code }}"
          description: "`dockless status` says what is wrong, what follows and what to do."

      - alert: DocklessProblem
        expr: dockless_problems{impact="warning"} > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a problem: {{ $labels.code }}"
          description: "`dockless status` says what is wrong, what follows and what to do."

      - alert: DocklessServerErrors
        expr: |
          sum by (instance) (rate(dockless_http_requests_total{status=~"5.."}[5m]))
            > 0.01 * sum by (instance) (rate(dockless_http_requests_total[5m]))
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} fails to answer more than 1 % of the requests"
          description: "`dockless status` names the problems of the node."

      - alert: DocklessDiskAlmostFull
        expr: dockless_disk_free_bytes < 5 * 1024 * 1024 * 1024
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space"
          description: "Pushes are refused before less than `storage.reserve` is free. `dockless du` shows what takes how much."

      - alert: DocklessQuotaAlmostFull
        expr: dockless_quota_used_bytes / dockless_quota_bytes > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The quota of {{ $labels.repositories }} is used to {{ $value | humanizePercentage }}"

      - alert: DocklessBlobsDamaged
        expr: increase(dockless_blobs_missing_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} was asked for blobs that are missing or damaged on its disk"
          description: "`dockless status` names them. Pushing their images again repairs them."

      - alert: DocklessCertificate
        expr: dockless_certificate_problems > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lacks a certificate, cannot renew one, or has one that expires soon"
          description: "`dockless status` names the certificate and the cause."

      - alert: DocklessLoginsRefused
        expr: sum by (instance) (rate(dockless_logins_total{result="refused"}[5m])) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} logins per second"

      - alert: DocklessSwarmUnderReplicated
        expr: dockless_swarm_under_replicated_repositories > 0
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} repositories of {{ $labels.instance }} lack replicas"
          description: "Switch no member off. `dockless swarm status` names them and the cause."

      - alert: DocklessSiteIncomplete
        expr: dockless_sites_incomplete > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} sites lack images of their subscription, as {{ $labels.instance }} sees it"
          description: "`dockless status` names the sites, their last contact and the tags."

      - alert: DocklessClusterNotWritable
        expr: dockless_cluster_writable == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The cluster takes no changes, as {{ $labels.instance }} sees it"
          description: "Most of its nodes must answer each other: `dockless cluster status`."

      - alert: DocklessClusterBehind
        expr: dockless_cluster_missing_blobs > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has lacked blobs or volumes of its cluster for an hour"
