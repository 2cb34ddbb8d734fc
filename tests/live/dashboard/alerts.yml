# Tests of the alert rules, for `promtool test rules`.
rule_files: [../../../examples/dashboard/alerts.yml]
evaluation_interval: 1m

tests:
  - name: no alert fires while all is well
    interval: 1m
    input_series:
      - { series: 'singleflight_backend_breaker_open{instance="one", server="redis:6379"}', values: 0x1600 }
      - { series: 'singleflight_backend_connected{instance="one", server="redis:6379"}', values: 1x1600 }
      - { series: 'singleflight_requests_total{layer="catalog"}', values: 0+600x1600 }
      - { series: 'singleflight_executions_total{layer="catalog"}', values: 0+60x1600 }
      - { series: 'singleflight_leases_total{instance="one", event="lost"}', values: 7x1600 }
      - { series: 'singleflight_leases_total{instance="one", event="taken_over"}', values: 0+1x1600 }
      - { series: 'singleflight_backend_failures_total{instance="one", kind="config"}', values: 7x1600 }
      - { series: 'singleflight_backend_failures_total{instance="one", kind="unavailable"}', values: 0+1x1600 }
      - { series: 'singleflight_backend_failures_total{instance="one", kind="refused"}', values: 7x1600 }
      - { series: 'singleflight_pending_invalidations{instance="one"}', values: 0x1600 }
      - { series: 'singleflight_requests_total{layer="catalog", outcome="cancelled"}', values: 0+30x1600 }
      - { series: 'singleflight_requests_total{layer="catalog", outcome="bypassed", reason="backend_unavailable"}', values: 0+1x1600 }
      - { series: 'singleflight_requests_total{layer="payments", outcome="refused", reason="outcome_unknown"}', values: 7x1600 }
      - { series: 'singleflight_permit_abandoned_total{limit="catalog"}', values: 0+3x1600 }
      - { series: 'singleflight_permit_wait_seconds_count{limit="catalog"}', values: 0+60x1600 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 26h }

  # It is closed at the time of each evaluation, and the connection is lost only once.
  - name: a breaker that closes for moments does not prevent its alert, and one short loss does not fire
    interval: 5s
    input_series:
      - { series: 'singleflight_backend_breaker_open{instance="one", server="redis:6379"}', values: 0x11 0 1x10 0 1x10 0 1x10 0 1x10 0 1x10 }
      - { series: 'singleflight_backend_connected{instance="two", server="redis:6379"}', values: 1x11 0 1x60 }
    promql_expr_test:
      - expr: count by (instance) (max_over_time(ALERTS{alertstate="firing"}[5m:1m]))
        eval_time: 5m
        exp_samples:
          - { labels: '{instance="one"}', value: 1 }

  # All faults begin after 25 hours, and the share of executions spared falls from 90 % to 40 %.
  - name: each alert fires after its fault
    interval: 1m
    input_series:
      - { series: 'singleflight_backend_breaker_open{instance="one", server="redis:6379"}', values: 0x1500 1x100 }
      - { series: 'singleflight_backend_connected{instance="one", server="redis:6379"}', values: 1x1600 }
      - { series: 'singleflight_backend_connected{instance="two", server="redis:6379"}', values: 1x1500 0x100 }
      - { series: 'singleflight_requests_total{layer="catalog"}', values: 0+600x1600 }
      - { series: 'singleflight_executions_total{layer="catalog"}', values: 0+60x1500 90060+360x100 }
      - { series: 'singleflight_leases_total{instance="one", event="lost"}', values: 0x1550 1x50 }
      - { series: 'singleflight_backend_failures_total{instance="one", kind="config"}', values: 0x1555 1x45 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 26h
        exp_samples:
          - { labels: '{alertname="SingleflightCredentialsFailing"}', value: 1 }
          - { labels: '{alertname="SingleflightLeasesLost"}', value: 1 }
          - { labels: '{alertname="SingleflightSparedShareFell"}', value: 1 }
          - { labels: '{alertname="SingleflightWithoutRedis"}', value: 2 }

  # The faults below begin after five minutes.
  - name: a failover, a burst of timeouts and a deploy fire nothing
    interval: 15s
    input_series:
      - { series: 'singleflight_backend_failures_total{instance="one", kind="refused"}', values: 0x19 40 80x60 }
      - { series: 'singleflight_pending_invalidations{instance="one"}', values: 0x19 9 9 0x60 }
      - { series: 'singleflight_pending_invalidations{instance="replaced"}', values: 0x19 9 0 stale }
      - { series: 'singleflight_pending_invalidations{instance="restarted later"}', values: 0x19 9 0x60 }
      - { series: 'singleflight_backend_failures_total{instance="restarted later", kind="unavailable"}', values: 0x19 30 30 0x59 }
      - { series: 'singleflight_requests_total{instance="one", layer="catalog", outcome="hit"}', values: 0+150x80 }
      - { series: 'singleflight_requests_total{instance="one", layer="catalog", outcome="cancelled"}', values: 0x19 900x60 }
      - { series: 'singleflight_permit_abandoned_total{limit="catalog"}', values: 0x19 900x60 }
      - { series: 'singleflight_permit_wait_seconds_count{limit="catalog"}', values: 0+15x80 }
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS{alertstate="firing"}[20m])', eval_time: 20m }

  # One replica is still running, one is gone, and one has restarted under the same name between two scrapes.
  - name: replicas stop while they cannot reach Redis
    interval: 15s
    input_series:
      - { series: 'singleflight_pending_invalidations{instance="running"}', values: 0x19 5+5x20 }
      - { series: 'singleflight_pending_invalidations{instance="gone"}', values: 0x19 19 stale }
      - { series: 'singleflight_pending_invalidations{instance="restarted"}', values: 0x24 19 0x20 }
      - { series: 'singleflight_backend_failures_total{instance="restarted", kind="unavailable"}', values: 0x24 30 0x20 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - { labels: '{alertname="SingleflightInvalidationsPending", instance="running"}', value: 1 }
          - { labels: '{alertname="SingleflightInvalidationsLost", instance="gone"}', value: 1 }
          - { labels: '{alertname="SingleflightInvalidationsLost", instance="restarted"}', value: 1 }

  # A slot holds up one request in a thousand, and a full Redis all misses. A replica without any connection has its own alert.
  - name: a slot stays in migration, or Redis is full
    interval: 15s
    input_series:
      - { series: 'singleflight_requests_total{instance="slot", outcome="hit"}', values: 0+1000x40 }
      - { series: 'singleflight_requests_total{instance="slot", reason="backend_unavailable"}', values: 0x19 1+1x20 }
      - { series: 'singleflight_backend_failures_total{instance="slot", kind="refused"}', values: 0x19 1+1x20 }
      - { series: 'singleflight_backend_connected{instance="full", server="redis:6379"}', values: 1x40 }
      - { series: 'singleflight_backend_breaker_open{instance="full", server="redis:6379"}', values: 0x40 }
      - { series: 'singleflight_backend_failures_total{instance="full", kind="refused"}', values: 0x19 300+300x20 }
      - { series: 'singleflight_requests_total{instance="unassigned", outcome="hit"}', values: 0+1000x40 }
      - { series: 'singleflight_requests_total{instance="unassigned", reason="outage"}', values: 0x19 300+300x20 }
      - { series: 'singleflight_backend_connected{instance="down", server="redis:6379"}', values: 1x19 0x20 }
      - { series: 'singleflight_requests_total{instance="down", reason="backend_unavailable"}', values: 0x19 300+300x20 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - { labels: '{alertname="SingleflightRedisRefuses", instance="slot"}', value: 1 }
          - { labels: '{alertname="SingleflightRedisRefuses", instance="full"}', value: 1 }
          - { labels: '{alertname="SingleflightRedisRefuses", instance="unassigned"}', value: 1 }
          - { labels: '{alertname="SingleflightWithoutRedis", instance="down"}', value: 1 }

  # Behind the limit `mostly hits`, the same fault concerns too few of the requests for the first alert.
  - name: 179 of 180 requests time out behind hung permits
    interval: 15s
    input_series:
      - { series: 'singleflight_requests_total{layer="reports", outcome="led"}', values: 0+180x19 3421+1x20 }
      - { series: 'singleflight_requests_total{layer="reports", outcome="cancelled"}', values: _x20 179+179x20 }
      - { series: 'singleflight_requests_total{layer="mostly hits", outcome="hit"}', values: 0+9000x40 }
      - { series: 'singleflight_requests_total{layer="mostly hits", outcome="cancelled"}', values: _x20 179+179x20 }
      - { series: 'singleflight_permit_abandoned_total{limit="mostly hits"}', values: 0x19 179+179x20 }
      - { series: 'singleflight_permit_wait_seconds_count{limit="mostly hits"}', values: 0+180x19 3420x20 }
    promql_expr_test:
      - expr: count by (alertname, layer, limit) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - { labels: '{alertname="SingleflightClientsGiveUp", layer="reports"}', value: 1 }
          - { labels: '{alertname="SingleflightPermitsExhausted", limit="mostly hits"}', value: 1 }

  # After 25 hours, nine of ten requests are cancelled instead of being hits.
  - name: cancelled requests do not hide a fall of the offload ratio
    interval: 1m
    input_series:
      - { series: 'singleflight_requests_total{layer="catalog", outcome="hit"}', values: 0+600x1500 900060+60x100 }
      - { series: 'singleflight_requests_total{layer="catalog", outcome="cancelled"}', values: 0x1500 540+540x100 }
      - { series: 'singleflight_executions_total{layer="catalog"}', values: 0+6x1600 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="SingleflightSparedShareFell", alertstate="firing"})
        eval_time: 26h
        exp_samples:
          - { labels: '{}', value: 1 }

  - name: the first unknown outcome fires, also on a replica that was not scraped before
    interval: 15s
    input_series:
      - { series: 'singleflight_requests_total{layer="payments", outcome="refused", reason="outcome_unknown"}', values: 0x19 1x20 }
      - { series: 'singleflight_requests_total{layer="refunds", outcome="refused", reason="outcome_unknown"}', values: _x20 1x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="SingleflightOutcomeUnknown"}', value: 2 }

  # Prometheus marks a series as stale at once. The old unknown outcome has its own alert at the start.
  - name: one failed scrape fires no alert
    interval: 15s
    input_series:
      - { series: 'singleflight_requests_total{layer="payments", outcome="refused", reason="outcome_unknown"}', values: 1x99 stale 1x100 }
      - { series: 'singleflight_pending_invalidations{instance="one"}', values: 0x98 4 stale 0x100 }
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS{alertstate="firing"}[30m])', eval_time: 45m }
