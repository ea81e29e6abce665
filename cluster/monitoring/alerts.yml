# Routine work raises no critical alert. If one Prometheus watches several clusters, give the targets of each their own
# label onceward_cluster. alerts.test.yml has a case for each alert.
groups:
  - name: onceward
    rules:
      # The targets themselves vanish if no pod can start. That is noticed only if no other cluster has any.
      - alert: OncewardClusterDown
        expr: >-
          absent(up{job="onceward"}) or count by (onceward_cluster) (up{job="onceward"}) > 0
          unless on (onceward_cluster) onceward_cluster_format > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No member of the cluster answers."

      # It waits for a reboot. While all members answer, a silent target is a node that has yet to join, or was drained.
      - alert: OncewardNodeDown
        expr: >-
          up{job="onceward"} == 0
          unless on (onceward_cluster)
          count by (onceward_cluster) (onceward_cluster_format > 0) >= max by (onceward_cluster) (onceward_nodes)
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} doesn't answer. The cluster goes on as long as most nodes do."

      # A target that says it is no member, such as a drained node, stands for none.
      - alert: OncewardNodeMissing
        expr: >-
          max by (onceward_cluster) (onceward_nodes)
          - count by (onceward_cluster) (up{job="onceward"} unless onceward_cluster_format == 0) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} members are not among the targets of Prometheus. Add a new node, or look for a pod that can't start or a node that is empty."

      - alert: OncewardNodeNotReady
        expr: onceward_ready == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs but is not ready, so the next failure may stop the cluster. Its /readyz says why."

      # Nodes are scraped at different times, so a handover can count a shard twice, or not at all, for one interval.
      # If no replica waits for a leader, the missing leaders are on a node that isn't scraped.
      - alert: OncewardShardWithoutLeader
        expr: >-
          max by (onceward_cluster) (onceward_shards) - sum by (onceward_cluster) (onceward_shards_led) > 0
          unless on (onceward_cluster) max by (onceward_cluster) (onceward_shards_waiting) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} shards have no leader, so calls for their keys get 503."

      # The window holds several scrapes of a minute. It is much shorter than the wait, so that the errors of a few
      # restarts don't fill that.
      - alert: OncewardRequestsFail
        expr: >-
          sum by (onceward_cluster) (rate(onceward_http_requests_total{class="5xx",path!="/readyz"}[3m]) or 0 * up)
          / sum by (onceward_cluster) (rate(onceward_http_requests_total[3m])) > 0.01
        for: 8m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of all requests get a 5xx."

      - alert: OncewardChecksSlow
        expr: >-
          histogram_quantile(0.99, sum by (onceward_cluster, le) (rate(onceward_http_request_duration_seconds_bucket{path="/v1/limits/check"}[5m]))) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "One in a hundred rate-limit checks takes {{ $value | humanizeDuration }} or longer."

      - alert: OncewardOverloaded
        expr: sum by (onceward_cluster, instance) (increase(onceward_commands_refused_overloaded_total[5m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses commands, because its queues are full."

      - alert: OncewardEnvoyDomainUnknown
        expr: (sum by (onceward_cluster, domain) (rate(onceward_envoy_unknown_domain_total[5m])) or vector(0)) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Envoys ask about the unknown domain {{ $labels.domain }}, so their requests have no limits."

      - alert: OncewardDiskFull
        expr: onceward_disk_refusing > 0
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full, and it refuses writes that need space."

      - alert: OncewardDiskDamaged
        expr: onceward_disk_damaged > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has a damaged file, and must be replaced. `onceward status` names the file."

      - alert: OncewardNodeHealed
        expr: max by (onceward_cluster) (onceward_nodes_healed) > 0
        labels: { severity: warning }
        annotations:
          summary: "A node had to heal itself within the last day, so its disk may be failing. `onceward status` names it."

      - alert: OncewardDiskSlow
        expr: onceward_disk_slow > 0 or histogram_quantile(0.9, rate(onceward_log_fsync_seconds_bucket[5m])) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is far slower than the others, or its syncs take over 100 ms."

      - alert: OncewardLinkBroken
        expr: onceward_links_broken > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} knows of a link that fails between running nodes. `onceward status` names it."

      - alert: OncewardDiskSoonFull
        expr: predict_linear(onceward_disk_free_bytes[6h], 86400) < 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full within a day if it goes on like this."

      - alert: OncewardCertificateExpires
        expr: onceward_certificate_expiry_timestamp_seconds - time() < 1209600
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The certificate {{ $labels.setting }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."

      - alert: OncewardBackupIsOld
        expr: time() - max by (onceward_cluster) (onceward_backup_last_success_timestamp_seconds) > 93600
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has no good backup from the last 26 hours."

      - alert: OncewardBackupsFail
        expr: sum by (onceward_cluster, instance) (increase(onceward_backups_failed_total[1h])) > 2
        labels: { severity: warning }
        annotations:
          summary: "Scheduled backups fail on {{ $labels.instance }}. `onceward status` names the cause."

      - alert: OncewardEventTooLarge
        expr: increase(onceward_received_too_large_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A gate on {{ $labels.instance }} has refused a webhook of more than 3 MiB, whose event may be lost. The console names the inbox."

      - alert: OncewardEventsRefused
        expr: sum by (onceward_cluster, inbox) (increase(onceward_received_requests_total{outcome=~"wrong_secret|wrong_time"}[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: "The inbox {{ $labels.inbox }} has refused webhooks for their secret or their time, so their events may be lost. Its page in the console names the cause."

      # Scanners send such requests too, so they count only while nothing else comes.
      - alert: OncewardEventsUnsigned
        expr: >-
          sum by (onceward_cluster, inbox) (increase(onceward_received_requests_total{outcome="wrong_header"}[1h]))
          / sum by (onceward_cluster, inbox) (increase(onceward_received_requests_total[1h])) == 1
        labels: { severity: warning }
        annotations:
          summary: "All requests to the inbox {{ $labels.inbox }} lack their signature. Does the provider have a secret, and does the route name the right provider?"

      - alert: OncewardEventsWait
        expr: max by (onceward_cluster, inbox) (onceward_inbox_oldest_waiting_seconds) > 900
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "An event in the inbox {{ $labels.inbox }} has waited for {{ $value | humanizeDuration }}. Its page in the console shows what the app answers."

      - alert: OncewardDateWrong
        expr: onceward_quota_date_wrong > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The date of quotas differs from the wall clocks. `onceward status` on {{ $labels.instance }} shows both."

      - alert: OncewardMoveStalled
        expr: onceward_moves_stalled > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Replicas don't reach a node. `onceward status` says why."

      - alert: OncewardDeliveriesHeld
        expr: max by (onceward_cluster) (onceward_restored_deliveries_held) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The restored cluster sends no webhook until `onceward restored release-deliveries`."

      - alert: OncewardKeysDoubted
        expr: max by (onceward_cluster) (onceward_restored_keys_doubted) > 0
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "The restored cluster refuses new idempotency keys until `onceward restored trust-unknown-keys`."

      # The wait is longer than the window, so that a rolling restart or a join doesn't count.
      - alert: OncewardLeadersChange
        expr: sum by (onceward_cluster) (increase(onceward_raft_terms_total[15m])) > 100
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Shards change their leaders often. Look at the network between the nodes and at their disks."

      - alert: OncewardExpiryLate
        expr: onceward_expiry_late_seconds > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} removes expired rows {{ $value | humanizeDuration }} late."

      - alert: OncewardKeysIndeterminate
        expr: sum by (onceward_cluster) (onceward_idempotency_keys_indeterminate) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} idempotency keys wait for a person. `onceward key list` shows them."

      - alert: OncewardWebhooksLate
        expr: histogram_quantile(0.99, sum by (onceward_cluster, le) (rate(onceward_webhook_lag_seconds_bucket[10m]))) > 60
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "One in a hundred messages waits {{ $value | humanizeDuration }} or longer for its first attempt."

      # Counting receivers keeps one that is dead from raising it, and the 0.5 makes it need five. One node's share counts too.
      - alert: OncewardWebhooksFail
        expr: >-
          max by (onceward_cluster) (sum by (onceward_cluster) (onceward_webhook_receivers{outcome="failed"})
          / (sum by (onceward_cluster) (onceward_webhook_receivers) + 0.5) or sum by (onceward_cluster, instance) (onceward_webhook_receivers{outcome="failed"})
          / (sum by (onceward_cluster, instance) (onceward_webhook_receivers) + 0.5)) > 0.9
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "New messages fail at nearly all receivers, from one node or from all. Look at the firewall, DNS and the proxy. The console's page Deliveries has the errors."

      # The clients fail open or retry, so nothing else may show this. The 3 makes it need about 30 calls.
      - alert: OncewardCallsRejected
        expr: >-
          sum by (onceward_cluster, path) (increase(onceward_http_rejected_requests_total{method="POST",path=~"/v1/limits/(check|batch)|/v1/idempotency(/begin|/complete|-batch)|/v1/messages|/api/v1/app/.app_id./msg(/batch)?"}[10m]))
          / (sum by (onceward_cluster, path) (increase(onceward_http_requests_total{method="POST"}[10m])) + 3) > 0.9
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Nearly all calls to {{ $labels.path }} are rejected. An API token may have expired, or a policy may be deleted."

      # Such checks get 200 or 429 as usual.
      - alert: OncewardChecksDegraded
        expr: >-
          sum by (onceward_cluster) (rate(onceward_checks_degraded_total[3m]) or 0 * up)
          / sum by (onceward_cluster) (rate(onceward_checks_total[3m])) > 0.1
        for: 8m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the checks are decided by on_unavailable, because their shards don't respond in time."

      # A limit that stops a flood still allows some requests.
      - alert: OncewardPolicyRefusesAll
        expr: >-
          sum by (onceward_cluster, policy) (increase(onceward_policy_checks_total{outcome="denied"}[10m]))
          * (sum by (onceward_cluster, policy) (increase(onceward_policy_checks_total{outcome="allowed"}[10m])) == bool 0) > 100
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The policy {{ $labels.policy }} denies every check. Unless its only callers are over their limits, look at its last edit."

      - alert: OncewardKeysNotCompleted
        expr: >-
          sum by (onceward_cluster) (increase(onceward_idempotency_begins_total{outcome="started"}[15m]))
          * (sum by (onceward_cluster) (increase(onceward_idempotency_completions_total{outcome="completed"}[15m]) or 0 * up) == bool 0) > 30
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: "Apps begin idempotency keys and complete none, so retries get no stored response. Look at the apps' logs."

      - alert: OncewardGateRequestsFail
        expr: >-
          sum by (onceward_cluster) (rate(onceward_gate_request_duration_seconds_count{outcome=~"unavailable|outcome_unknown"}[3m]) or 0 * up)
          / sum by (onceward_cluster) (rate(onceward_gate_request_duration_seconds_count[3m])) > 0.05
        for: 8m
        labels: { severity: critical }
        annotations:
          summary: "Gates fail {{ $value | humanizePercentage }} of their requests themselves, as when an upstream can't be reached. The console's page Gates shows the routes."

      - alert: OncewardGateRefusesAll
        expr: >-
          (sum by (onceward_cluster, gate) (increase(onceward_gate_callers_total{outcome="unknown"}[10m]))
          * (sum by (onceward_cluster, gate) (increase(onceward_gate_callers_total{outcome="known"}[10m]) or 0 * onceward_gate_callers_total) == bool 0) or vector(0)) > 30
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The gate {{ $labels.gate }} accepts nobody's credentials. Unless only scanners call it, look at its issuer, its keys and its account."

      - alert: OncewardEnvoyCallsFail
        expr: >-
          (sum by (onceward_cluster) (rate(onceward_envoy_request_duration_seconds_count{outcome=~"error|overloaded"}[3m]))
          / sum by (onceward_cluster) (rate(onceward_envoy_request_duration_seconds_count[3m])) or vector(0)) > 0.05
        for: 8m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of Envoy's calls fail, so their requests may have no limits."

      - alert: OncewardUsageMissing
        expr: >-
          (sum by (onceward_cluster) (increase(onceward_gate_costs_total{outcome=~"missing|invalid"}[10m]))
          / (sum by (onceward_cluster) (increase(onceward_gate_costs_total[10m])) + 3) or vector(0)) > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Nearly no upstream's response reports its usage, so customers are charged by estimates. Does the limit's settle name the right API?"

      - alert: OncewardPeriodsLate
        expr: max by (onceward_cluster) (onceward_quota_closing_late_seconds) > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Periods of quotas are closed {{ $value | humanizeDuration }} late, so their invoices wait."
