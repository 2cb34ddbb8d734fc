# Alert rules for Prometheus. docs/observability.md explains the metrics.
groups:
  - name: singleflight
    rules:
      # The breaker is open while Redis hangs, is slow, or refuses commands or writes. If Redis is down, the connections are lost.
      - alert: SingleflightWithoutRedis
        # The breaker closes for moments, while Redis is tried again.
        expr: |
          max by (instance, server) (
            max_over_time(singleflight_backend_breaker_open[1m]) or 1 - min_over_time(singleflight_backend_connected[1m])
          ) > 0
        # Longer than the ranges, so that one short loss does not fire.
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not worked with Redis for two minutes"
          description: >-
            Requests are answered, but the replica shares nothing with others and caches nothing. Check that
            {{ $labels.server }} runs, answers within 250 ms, and has memory. The log of the replica contains the last error.

      # Compares with the same time of the previous day. Layers with less than one request per second are left out.
      - alert: SingleflightSparedShareFell
        expr: |
          1 - sum by (layer) (rate(singleflight_executions_total[30m]))
            / (sum by (layer) (rate(singleflight_requests_total{outcome!="refused"}[30m])) > 1)
          < 0.5 * (1 - sum by (layer) (rate(singleflight_executions_total[30m] offset 1d))
            / sum by (layer) (rate(singleflight_requests_total{outcome!="refused"}[30m] offset 1d)))
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The layer {{ $labels.layer }} spares less than half of the executions that it spared yesterday"
          description: >-
            Only {{ $value | humanizePercentage }} of the requests are answered without another execution. Compare the reasons in
            singleflight_requests_total{outcome="bypassed"} and singleflight_not_cached_total with those of yesterday. Typical
            causes are a new header or cookie, and a handler that sets Cache-Control or Set-Cookie.

      - alert: SingleflightLeasesLost
        expr: sum by (instance) (increase(singleflight_leases_total{event="lost"}[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has lost leases, so work may have run twice"
          description: >-
            Redis lost its data, or the replica was paused for longer than the lease. Check Redis for restarts, failovers and
            evictions, and the replica for a lack of CPU.

      - alert: SingleflightCredentialsFailing
        expr: sum by (instance) (increase(singleflight_backend_failures_total{kind="config"}[5m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "Redis refuses the user, password or rights of {{ $labels.instance }}"
          description: >-
            The replica works without Redis until this is corrected. Its log contains the reason. Compare the password with that of
            the server. `ACL LOG` on the server names a missing permission, and "ACL permissions" in docs/redis.md lists them all.
