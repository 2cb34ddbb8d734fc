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
            {{ $labels.server }} runs, answers within 250 ms, and accepts writes. The log of the replica contains the last error.

      # Hits continue on a full Redis, and only some keys suffer from a cluster slot that stays in migration, so no breaker opens.
      - alert: SingleflightRedisRefuses
        expr: |
          (
            sum by (instance) (increase(singleflight_backend_failures_total{kind="refused"}[2m])) > 0
            or sum by (instance) (rate(singleflight_requests_total{reason=~"backend_unavailable|outage"}[2m]))
              > 0.05 * sum by (instance) (rate(singleflight_requests_total[2m]))
          )
          unless on (instance) ALERTS{alertname="SingleflightWithoutRedis"}
        # Longer than the ranges, so that the refusals during a failover do not fire.
        for: 2m30s
        labels: { severity: warning }
        annotations:
          summary: "Redis keeps refusing some commands of {{ $labels.instance }}"
          description: >-
            The affected responses are neither cached nor shared. The log of the replica names the cause. If Redis is full, raise
            maxmemory or set the policy volatile-lru. If a resharding was interrupted, run `redis-cli --cluster fix`.

      - alert: SingleflightInvalidationsPending
        expr: sum by (instance) (singleflight_pending_invalidations) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} invalidations of {{ $labels.instance }} have not reached Redis"
          description: >-
            Other replicas can serve outdated responses until they arrive. Restore this replica's access to Redis before you
            deploy, or its exit costs a purge.

      # Fires for 15 minutes if a replica is gone for 90 s, which is more than one failed scrape at any usual interval, or
      # if its gauge fell between the same two scrapes in which a restart reset its counters.
      # It cannot see invalidations that fail after the last scrape. The log line "`drain` has given up" reports those.
      - alert: SingleflightInvalidationsLost
        expr: |
          sum by (instance) (
            last_over_time(singleflight_pending_invalidations[15m]) unless present_over_time(singleflight_pending_invalidations[90s])
          ) > 0
          or sum by (instance) (max_over_time(
            (-idelta(singleflight_pending_invalidations[5m]) > 0 and on (instance) idelta(singleflight_backend_failures_total[5m]) < 0)[15m:5s]
          ))
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has stopped while invalidations were pending"
          description: >-
            Other replicas purge for its writes, if it had reached Redis since the first one. Its plain invalidations and purges are
            lost unless `drain` has delivered them: repeat them, or purge everything once all replicas reach Redis.

      # Layers with less than one request in ten seconds are left out.
      - alert: SingleflightClientsGiveUp
        expr: |
          sum by (layer) (rate(singleflight_requests_total{outcome="cancelled"}[2m]))
            / (sum by (layer) (rate(singleflight_requests_total[2m])) > 0.1)
          > 0.2
        for: 2m30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the clients of the layer {{ $labels.layer }} leave before their response"
          description: >-
            They probably time out. Look for a slow or hung handler. Hung work keeps its permit of max_executions, so other misses
            wait too: see "Timeouts" in docs/layers.md.

      # Also fires if so many requests are hits that the previous alert stays quiet, or if the layer answers with 503.
      - alert: SingleflightPermitsExhausted
        expr: |
          sum by (limit) (rate(singleflight_permit_abandoned_total[2m]))
            > 0.25 * sum by (limit) (rate(singleflight_permit_wait_seconds_count[2m]))
        for: 2m30s
        labels: { severity: critical }
        annotations:
          summary: "More than a fifth of the misses receive no permit of the limit {{ $labels.limit }}"
          description: >-
            Their clients time out or are refused, or their work starts beyond the limit. The log names the routes that hold the
            permits. Give those routes a timeout if they hang, and raise max_executions if the database has idle CPU.

      # The second part is for the successor of a crashed replica, which can receive the retry before its first scrape.
      - alert: SingleflightOutcomeUnknown
        expr: |
          sum by (layer) (increase(singleflight_requests_total{reason="outcome_unknown"}[15m])) > 0
          or sum by (layer) (
            singleflight_requests_total{reason="outcome_unknown"}
            unless present_over_time(singleflight_requests_total{reason="outcome_unknown"}[1h] offset 5m)
          ) > 0
        labels: { severity: critical }
        annotations:
          summary: "The layer {{ $labels.layer }} cannot tell a client whether its write has taken effect"
          description: >-
            Each retry with that idempotency key fails until you resolve it. The log names the key, and "Unknown outcomes"
            in the documentation of the `idempotency` module has the steps.

      # Compares with the same time of the previous day. Layers with less than one request per second are left out.
      - alert: SingleflightSparedShareFell
        expr: |
          (
            sum by (layer) (rate(singleflight_requests_total{outcome!~"refused|cancelled"}[30m]))
            - sum by (layer) (rate(singleflight_executions_total[30m]))
          ) / (sum by (layer) (rate(singleflight_requests_total{outcome!="refused"}[30m])) > 1)
          < 0.5 * (
            sum by (layer) (rate(singleflight_requests_total{outcome!~"refused|cancelled"}[30m] offset 1d))
            - sum by (layer) (rate(singleflight_executions_total[30m] offset 1d))
          ) / sum by (layer) (rate(singleflight_requests_total{outcome!="refused"}[30m] offset 1d))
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
            A server whose scripts cannot publish fires this alert too.
