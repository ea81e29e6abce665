# promtool test rules alerts.test.yml
#
# Each case has two clusters. Its alert is firing for the cluster "fires" in the end, and has never fired for "silent".
rule_files: [alerts.yml]
tests:
  # Two of three nodes are down in the silent cluster, and that has other alerts.
  - interval: 1m
    input_series:
      - { series: 'up{onceward_cluster="fires",job="onceward",instance="1"}', values: 1x5 0x54 }
      - { series: 'up{onceward_cluster="fires",job="onceward",instance="2"}', values: 1x60 }
      - { series: 'onceward_cluster_format{onceward_cluster="fires",instance="1"}', values: 8x5 stale }
      - { series: 'onceward_cluster_format{onceward_cluster="fires",instance="2"}', values: 8x5 0x54 }
      - { series: 'up{onceward_cluster="silent",job="onceward",instance="1"}', values: 1x5 0x54 }
      - { series: 'up{onceward_cluster="silent",job="onceward",instance="2"}', values: 1x5 0x54 }
      - { series: 'up{onceward_cluster="silent",job="onceward",instance="3"}', values: 1x60 }
      - { series: 'onceward_cluster_format{onceward_cluster="silent",instance="3"}', values: 8x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardClusterDown",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardClusterDown",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: &only_fires [{ value: 1 }]

  # All targets have vanished long ago.
  - interval: 1m
    input_series:
      - { series: 'up{onceward_cluster="fires",job="onceward",instance="1"}', values: 1x5 stale }
    promql_expr_test:
      - expr: count(ALERTS{alertname="OncewardClusterDown",alertstate="firing"})
        eval_time: 3h
        exp_samples: *only_fires

  # In the silent cluster, node 1 reboots, and node 3 is drained and stopped.
  - interval: 1m
    input_series:
      - { series: 'up{onceward_cluster="fires",job="onceward",instance="1"}', values: 1x60 }
      - { series: 'up{onceward_cluster="fires",job="onceward",instance="2"}', values: 1x5 0x54 }
      - { series: 'onceward_cluster_format{onceward_cluster="fires",instance="1"}', values: 8x60 }
      - { series: 'onceward_cluster_format{onceward_cluster="fires",instance="2"}', values: 8x5 stale }
      - { series: 'onceward_nodes{onceward_cluster="fires",instance="1"}', values: 2x60 }
      - { series: 'up{onceward_cluster="silent",job="onceward",instance="1"}', values: 1x5 0x3 1x50 }
      - { series: 'up{onceward_cluster="silent",job="onceward",instance="2"}', values: 1x60 }
      - { series: 'up{onceward_cluster="silent",job="onceward",instance="3"}', values: 1x20 0x39 }
      - { series: 'onceward_cluster_format{onceward_cluster="silent",instance="1"}', values: 8x5 stale _x3 8x50 }
      - { series: 'onceward_cluster_format{onceward_cluster="silent",instance="2"}', values: 8x60 }
      - { series: 'onceward_cluster_format{onceward_cluster="silent",instance="3"}', values: 8x19 0 stale }
      - { series: 'onceward_nodes{onceward_cluster="silent",instance="2"}', values: 3x19 2x40 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardNodeDown",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardNodeDown",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_ready{onceward_cluster="fires"}', values: 1x5 0x54 }
      - { series: 'onceward_ready{onceward_cluster="silent"}', values: 1x5 0x8 1x45 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardNodeNotReady",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardNodeNotReady",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  # In both clusters, a node joins. It becomes a target five minutes later, or never.
  - interval: 1m
    input_series:
      - { series: 'onceward_nodes{onceward_cluster="fires"}', values: 1x5 2x54 }
      - { series: 'up{onceward_cluster="fires",job="onceward",instance="1"}', values: 1x60 }
      - { series: 'onceward_nodes{onceward_cluster="silent"}', values: 1x5 2x54 }
      - { series: 'up{onceward_cluster="silent",job="onceward",instance="1"}', values: 1x60 }
      - { series: 'up{onceward_cluster="silent",job="onceward",instance="2"}', values: _x10 1x49 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardNodeMissing",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardNodeMissing",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  # In the firing cluster, node 3 has joined and node 2 is drained, but the targets are still 1 and 2.
  - interval: 1m
    input_series:
      - { series: 'up{onceward_cluster="fires",job="onceward",instance="1"}', values: 1x60 }
      - { series: 'up{onceward_cluster="fires",job="onceward",instance="2"}', values: 1x60 }
      - { series: 'onceward_nodes{onceward_cluster="fires",job="onceward",instance="1"}', values: 2x60 }
      - { series: 'onceward_cluster_format{onceward_cluster="fires",job="onceward",instance="2"}', values: 0x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardNodeMissing",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardNodeMissing",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  # In the firing cluster, only node 2 has a replica of the shards that have lost their majority. In the silent one, their
  # leader is no target.
  - interval: 1m
    input_series:
      - { series: 'onceward_shards{onceward_cluster="fires",instance="1"}', values: 9x60 }
      - { series: 'onceward_shards_led{onceward_cluster="fires",instance="1"}', values: 5x60 }
      - { series: 'onceward_shards_waiting{onceward_cluster="fires",instance="1"}', values: 0x60 }
      - { series: 'onceward_shards_waiting{onceward_cluster="fires",instance="2"}', values: 4x60 }
      - { series: 'onceward_shards{onceward_cluster="silent",instance="1"}', values: 9x60 }
      - { series: 'onceward_shards_led{onceward_cluster="silent",instance="1"}', values: 5x60 }
      - { series: 'onceward_shards_waiting{onceward_cluster="silent",instance="1"}', values: 0x60 }
      - { series: 'onceward_shards_waiting{onceward_cluster="silent",instance="2"}', values: 0x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardShardWithoutLeader",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardShardWithoutLeader",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  # In the silent cluster, handovers count some shards twice, and then not at all.
  - interval: 1m
    input_series:
      - { series: 'onceward_shards{onceward_cluster="fires"}', values: 9x120 }
      - { series: 'onceward_shards{onceward_cluster="silent"}', values: 9x120 }
      - { series: 'onceward_shards_led{onceward_cluster="fires",instance="1"}', values: 5x120 }
      - { series: 'onceward_shards_led{onceward_cluster="fires",instance="2"}', values: 4x5 0x114 }
      - { series: 'onceward_shards_led{onceward_cluster="silent",instance="1"}', values: 5x5 9 9 5x112 }
      - { series: 'onceward_shards_led{onceward_cluster="silent",instance="2"}', values: 4x5 4 0 0 4x111 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardShardWithoutLeader",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardShardWithoutLeader",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 2h
        exp_samples: *only_fires

  # In the silent cluster, three restarts fail some calls, and a drained node fails its /readyz.
  - interval: 15s
    input_series:
      - { series: 'onceward_http_requests_total{onceward_cluster="fires",class="2xx"}', values: 0+15x240 }
      - { series: 'onceward_http_requests_total{onceward_cluster="silent",class="2xx"}', values: 0+15x240 }
      - { series: 'onceward_http_requests_total{onceward_cluster="fires",class="5xx"}', values: 0+1x240 }
      - { series: 'onceward_http_requests_total{onceward_cluster="silent",class="5xx"}', values: 0x20 5x7 10x7 15x200 }
      - { series: 'onceward_http_requests_total{onceward_cluster="silent",class="5xx",path="/readyz"}', values: 0+5x240 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardRequestsFail",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardRequestsFail",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  # With a scrape each minute, calls fail for two minutes of every four.
  - interval: 1m
    input_series:
      - { series: 'onceward_http_requests_total{onceward_cluster="fires",class="2xx"}', values: 0+300x60 }
      - { series: 'onceward_http_requests_total{onceward_cluster="fires",class="5xx"}', values: 0+300x2 600 600+300x2 1200 1200+300x2 1800 1800+300x2 2400 2400+300x2 3000 3000+300x2 3600 3600+300x2 4200 4200+300x2 4800 4800+300x2 5400 5400+300x2 6000 6000+300x2 6600 6600+300x2 7200 7200+300x2 7800 7800+300x2 8400 8400+300x2 9000 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardRequestsFail",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardRequestsFail",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_http_request_duration_seconds_bucket{onceward_cluster="fires",path="/v1/limits/check",le="0.05"}', values: 0+10x60 }
      - { series: 'onceward_http_request_duration_seconds_bucket{onceward_cluster="fires",path="/v1/limits/check",le="1000"}', values: 0+100x60 }
      - { series: 'onceward_http_request_duration_seconds_bucket{onceward_cluster="fires",path="/v1/limits/check",le="+Inf"}', values: 0+100x60 }
      - { series: 'onceward_http_request_duration_seconds_bucket{onceward_cluster="silent",path="/v1/limits/check",le="0.05"}', values: 0+100x60 }
      - { series: 'onceward_http_request_duration_seconds_bucket{onceward_cluster="silent",path="/v1/limits/check",le="+Inf"}', values: 0+100x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardChecksSlow",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardChecksSlow",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_commands_refused_overloaded_total{onceward_cluster="fires"}', values: 0+5x60 }
      - { series: 'onceward_commands_refused_overloaded_total{onceward_cluster="silent"}', values: 0x5 9x54 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardOverloaded",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardOverloaded",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_envoy_unknown_domain_total{onceward_cluster="fires",domain="edge"}', values: 0+5x60 }
      - { series: 'onceward_envoy_unknown_domain_total{onceward_cluster="silent",domain="edge"}', values: 3x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardEnvoyDomainUnknown",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardEnvoyDomainUnknown",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_disk_refusing{onceward_cluster="fires"}', values: 0x5 1x54 }
      - { series: 'onceward_disk_refusing{onceward_cluster="silent"}', values: 0x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardDiskFull",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardDiskFull",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_disk_damaged{onceward_cluster="fires"}', values: 0x5 1x54 }
      - { series: 'onceward_disk_damaged{onceward_cluster="silent"}', values: 0x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardDiskDamaged",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardDiskDamaged",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_nodes_healed{onceward_cluster="fires"}', values: 0x5 1x54 }
      - { series: 'onceward_nodes_healed{onceward_cluster="silent"}', values: 0x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardNodeHealed",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardNodeHealed",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_disk_slow{onceward_cluster="fires"}', values: 0x5 1x54 }
      - { series: 'onceward_disk_slow{onceward_cluster="silent"}', values: 0x5 1x2 0x51 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardDiskSlow",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardDiskSlow",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_links_broken{onceward_cluster="fires"}', values: 0x5 1x54 }
      - { series: 'onceward_links_broken{onceward_cluster="silent"}', values: 0x5 1x2 0x51 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardLinkBroken",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardLinkBroken",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_disk_free_bytes{onceward_cluster="fires"}', values: 90000-100x120 }
      - { series: 'onceward_disk_free_bytes{onceward_cluster="silent"}', values: 90000-10x120 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardDiskSoonFull",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardDiskSoonFull",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 2h
        exp_samples: *only_fires

  # The time begins at 0.
  - interval: 1m
    input_series:
      - { series: 'onceward_certificate_expiry_timestamp_seconds{onceward_cluster="fires"}', values: 1000000x60 }
      - { series: 'onceward_certificate_expiry_timestamp_seconds{onceward_cluster="silent"}', values: 2000000x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardCertificateExpires",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardCertificateExpires",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_backup_last_success_timestamp_seconds{onceward_cluster="fires"}', values: -100000x60 }
      - { series: 'onceward_backup_last_success_timestamp_seconds{onceward_cluster="silent"}', values: -80000x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardBackupIsOld",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardBackupIsOld",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_backups_failed_total{onceward_cluster="fires"}', values: 0+1x60 }
      - { series: 'onceward_backups_failed_total{onceward_cluster="silent"}', values: 0x20 1x39 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardBackupsFail",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardBackupsFail",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_received_too_large_total{onceward_cluster="fires"}', values: 0 0 1x58 }
      - { series: 'onceward_received_too_large_total{onceward_cluster="silent"}', values: 1x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardEventTooLarge",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardEventTooLarge",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_received_requests_total{onceward_cluster="fires",outcome="wrong_secret"}', values: 0 0 1x58 }
      - { series: 'onceward_received_requests_total{onceward_cluster="silent",outcome="wrong_header"}', values: 0+1x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardEventsRefused",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardEventsRefused",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  # In the silent cluster, a scanner calls an inbox that also gets events.
  - interval: 1m
    input_series:
      - { series: 'onceward_received_requests_total{onceward_cluster="fires",outcome="wrong_header"}', values: 0+1x60 }
      - { series: 'onceward_received_requests_total{onceward_cluster="silent",outcome="wrong_header"}', values: 0+1x60 }
      - { series: 'onceward_received_requests_total{onceward_cluster="silent",outcome="stored"}', values: 0 1x59 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardEventsUnsigned",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardEventsUnsigned",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_inbox_oldest_waiting_seconds{onceward_cluster="fires"}', values: 0+60x60 }
      - { series: 'onceward_inbox_oldest_waiting_seconds{onceward_cluster="silent"}', values: 3x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardEventsWait",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardEventsWait",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_quota_date_wrong{onceward_cluster="fires"}', values: 0x5 1x54 }
      - { series: 'onceward_quota_date_wrong{onceward_cluster="silent"}', values: 0x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardDateWrong",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardDateWrong",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_moves_stalled{onceward_cluster="fires"}', values: 0x5 1x54 }
      - { series: 'onceward_moves_stalled{onceward_cluster="silent"}', values: 0x5 1x2 0x51 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardMoveStalled",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardMoveStalled",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_restored_deliveries_held{onceward_cluster="fires"}', values: 1x60 }
      - { series: 'onceward_restored_deliveries_held{onceward_cluster="silent"}', values: 1x10 0x49 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardDeliveriesHeld",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardDeliveriesHeld",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_restored_keys_doubted{onceward_cluster="fires"}', values: 1x60 }
      - { series: 'onceward_restored_keys_doubted{onceward_cluster="silent"}', values: 1x10 0x49 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardKeysDoubted",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardKeysDoubted",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  # The silent cluster has a rolling restart of ten minutes.
  - interval: 1m
    input_series:
      - { series: 'onceward_raft_terms_total{onceward_cluster="fires"}', values: 0+20x60 }
      - { series: 'onceward_raft_terms_total{onceward_cluster="silent"}', values: 0+50x10 500x49 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardLeadersChange",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardLeadersChange",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_expiry_late_seconds{onceward_cluster="fires"}', values: 0+60x60 }
      - { series: 'onceward_expiry_late_seconds{onceward_cluster="silent"}', values: 1x5 400 1x53 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardExpiryLate",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardExpiryLate",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_idempotency_keys_indeterminate{onceward_cluster="fires"}', values: 0x5 1x54 }
      - { series: 'onceward_idempotency_keys_indeterminate{onceward_cluster="silent"}', values: 0x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardKeysIndeterminate",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardKeysIndeterminate",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  - interval: 1m
    input_series:
      - { series: 'onceward_webhook_lag_seconds_bucket{onceward_cluster="fires",le="1"}', values: 0+10x60 }
      - { series: 'onceward_webhook_lag_seconds_bucket{onceward_cluster="fires",le="1000"}', values: 0+100x60 }
      - { series: 'onceward_webhook_lag_seconds_bucket{onceward_cluster="fires",le="+Inf"}', values: 0+100x60 }
      - { series: 'onceward_webhook_lag_seconds_bucket{onceward_cluster="silent",le="1"}', values: 0+100x60 }
      - { series: 'onceward_webhook_lag_seconds_bucket{onceward_cluster="silent",le="+Inf"}', values: 0+100x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardWebhooksLate",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardWebhooksLate",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  # In the silent cluster, a few receivers are dead at night, and later many among many more.
  - interval: 1m
    input_series:
      - { series: 'onceward_webhook_receivers{onceward_cluster="fires",instance="1",outcome="failed"}', values: 0x5 20x54 }
      - { series: 'onceward_webhook_receivers{onceward_cluster="fires",instance="1",outcome="reached"}', values: 20x5 1x54 }
      - { series: 'onceward_webhook_receivers{onceward_cluster="fires",instance="2",outcome="failed"}', values: 0x60 }
      - { series: 'onceward_webhook_receivers{onceward_cluster="fires",instance="2",outcome="reached"}', values: 40x60 }
      - { series: 'onceward_webhook_receivers{onceward_cluster="silent",instance="1",outcome="failed"}', values: 4x30 30x29 }
      - { series: 'onceward_webhook_receivers{onceward_cluster="silent",instance="1",outcome="reached"}', values: 0x30 200x29 }
      - { series: 'onceward_webhook_receivers{onceward_cluster="silent",instance="2",outcome="failed"}', values: 0x60 }
      - { series: 'onceward_webhook_receivers{onceward_cluster="silent",instance="2",outcome="reached"}', values: 0x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardWebhooksFail",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardWebhooksFail",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  # In the silent cluster, somebody tries a few calls by hand, and some checks of a busy app are invalid.
  - interval: 1m
    input_series:
      - { series: 'onceward_http_rejected_requests_total{onceward_cluster="fires",method="POST",path="/v1/limits/check"}', values: 0x5 0+100x54 }
      - { series: 'onceward_http_requests_total{onceward_cluster="fires",method="POST",path="/v1/limits/check"}', values: 0+100x60 }
      - { series: 'onceward_http_rejected_requests_total{onceward_cluster="silent",method="POST",path="/v1/limits/check"}', values: 0+10x60 }
      - { series: 'onceward_http_requests_total{onceward_cluster="silent",method="POST",path="/v1/limits/check"}', values: 0+100x60 }
      - { series: 'onceward_http_rejected_requests_total{onceward_cluster="silent",method="POST",path="/v1/messages"}', values: 0+1x60 }
      - { series: 'onceward_http_requests_total{onceward_cluster="silent",method="POST",path="/v1/messages"}', values: 0+1x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardCallsRejected",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardCallsRejected",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  # In the silent cluster, the nodes restart one after another.
  - interval: 1m
    input_series:
      - { series: 'onceward_checks_degraded_total{onceward_cluster="fires",degraded="allow"}', values: 0x5 0+100x54 }
      - { series: 'onceward_checks_total{onceward_cluster="fires",outcome="allowed"}', values: 0+100x60 }
      - { series: 'onceward_checks_degraded_total{onceward_cluster="silent",degraded="allow"}', values: 0x10 50x3 100x3 150x42 }
      - { series: 'onceward_checks_total{onceward_cluster="silent",outcome="allowed"}', values: 0+100x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardChecksDegraded",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardChecksDegraded",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  # In the silent cluster, a limit stops a flood of logins.
  - interval: 1m
    input_series:
      - { series: 'onceward_policy_checks_total{onceward_cluster="fires",policy="login",outcome="denied"}', values: 0x5 0+100x54 }
      - { series: 'onceward_policy_checks_total{onceward_cluster="fires",policy="login",outcome="allowed"}', values: 0+100x5 500x54 }
      - { series: 'onceward_policy_checks_total{onceward_cluster="silent",policy="login",outcome="denied"}', values: 0+9000x60 }
      - { series: 'onceward_policy_checks_total{onceward_cluster="silent",policy="login",outcome="allowed"}', values: 0+5x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardPolicyRefusesAll",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardPolicyRefusesAll",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  # In the silent cluster, long jobs complete their keys now and then.
  - interval: 1m
    input_series:
      - { series: 'onceward_idempotency_begins_total{onceward_cluster="fires",outcome="started"}', values: 0+10x60 }
      - { series: 'onceward_idempotency_completions_total{onceward_cluster="fires",outcome="completed"}', values: 0+10x5 50x54 }
      - { series: 'onceward_idempotency_begins_total{onceward_cluster="silent",outcome="started"}', values: 0+10x60 }
      - { series: 'onceward_idempotency_completions_total{onceward_cluster="silent",outcome="completed"}', values: 0x15 90x10 200x10 300x10 400x12 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardKeysNotCompleted",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardKeysNotCompleted",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  # In the silent cluster, the upstream restarts.
  - interval: 1m
    input_series:
      - { series: 'onceward_gate_request_duration_seconds_count{onceward_cluster="fires",outcome="unavailable"}', values: 0x5 0+100x54 }
      - { series: 'onceward_gate_request_duration_seconds_count{onceward_cluster="fires",outcome="passed"}', values: 0+100x5 500x54 }
      - { series: 'onceward_gate_request_duration_seconds_count{onceward_cluster="silent",outcome="unavailable"}', values: 0x10 100x49 }
      - { series: 'onceward_gate_request_duration_seconds_count{onceward_cluster="silent",outcome="passed"}', values: 0+100x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardGateRequestsFail",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardGateRequestsFail",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  # In the silent cluster, a scanner calls more often than the customers, and once calls an idle gate.
  - interval: 1m
    input_series:
      - { series: 'onceward_gate_callers_total{onceward_cluster="fires",gate="shop",outcome="unknown"}', values: 0+5x60 }
      - { series: 'onceward_gate_callers_total{onceward_cluster="silent",gate="idle",outcome="unknown"}', values: 0x10 400x49 }
      - { series: 'onceward_gate_callers_total{onceward_cluster="fires",gate="other",outcome="known"}', values: 0+100x60 }
      - { series: 'onceward_gate_callers_total{onceward_cluster="silent",gate="shop",outcome="unknown"}', values: 0+900x60 }
      - { series: 'onceward_gate_callers_total{onceward_cluster="silent",gate="shop",outcome="known"}', values: 0+1x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardGateRefusesAll",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardGateRefusesAll",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  # In the silent cluster, a node restarts.
  - interval: 1m
    input_series:
      - { series: 'onceward_envoy_request_duration_seconds_count{onceward_cluster="fires",outcome="error"}', values: 0x5 0+100x54 }
      - { series: 'onceward_envoy_request_duration_seconds_count{onceward_cluster="fires",outcome="ok"}', values: 0+100x5 500x54 }
      - { series: 'onceward_envoy_request_duration_seconds_count{onceward_cluster="silent",outcome="error"}', values: 0x10 100x49 }
      - { series: 'onceward_envoy_request_duration_seconds_count{onceward_cluster="silent",outcome="ok"}', values: 0+100x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardEnvoyCallsFail",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardEnvoyCallsFail",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  # In the silent cluster, a tenth of the responses lack it.
  - interval: 1m
    input_series:
      - { series: 'onceward_gate_costs_total{onceward_cluster="fires",outcome="missing"}', values: 0x5 0+100x54 }
      - { series: 'onceward_gate_costs_total{onceward_cluster="fires",outcome="reported"}', values: 0+100x5 500x54 }
      - { series: 'onceward_gate_costs_total{onceward_cluster="silent",outcome="missing"}', values: 0+10x60 }
      - { series: 'onceward_gate_costs_total{onceward_cluster="silent",outcome="reported"}', values: 0+90x60 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardUsageMissing",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardUsageMissing",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires

  # In the silent cluster, a month ends for a few million keys.
  - interval: 1m
    input_series:
      - { series: 'onceward_quota_closing_late_seconds{onceward_cluster="fires",instance="1"}', values: 3000+60x60 }
      - { series: 'onceward_quota_closing_late_seconds{onceward_cluster="silent",instance="1"}', values: 0+60x20 0x39 }
    promql_expr_test:
      - expr: >-
          count(ALERTS{alertname="OncewardPeriodsLate",alertstate="firing",onceward_cluster="fires"})
          unless count(max_over_time(ALERTS{alertname="OncewardPeriodsLate",alertstate="firing",onceward_cluster="silent"}[2h]))
        eval_time: 55m
        exp_samples: *only_fires
