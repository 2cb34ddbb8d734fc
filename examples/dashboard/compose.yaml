name: singleflight-dashboard

x-build: &build
  context: ../..
  dockerfile: examples/compose/Dockerfile

services:
  redis:
    image: redis:8-alpine
    command: ["redis-server", "--save", ""]

  one:
    build: *build
    command: ["--replica", "one", "--redis", "redis://redis", "--result-ttl-ms", "1000", "--max-executions", "4", "--metrics"]
    ports: ["3000:3000"]
    depends_on: [redis]

  two:
    build: *build
    command: ["--replica", "two", "--redis", "redis://redis", "--result-ttl-ms", "1000", "--max-executions", "4", "--metrics"]
    ports: ["3001:3000"]
    depends_on: [redis]

  # Sends requests to both replicas: for five reports, with a cookie, for a private report, and for a lock.
  clients:
    image: redis:8-alpine
    command:
      - sh
      - -c
      - |
        while true; do
          for replica in one two; do
            for report in 1 2 3 4 5 5 5 5; do
              wget -q -O /dev/null http://$$replica:3000/report/$$report &
            done
            wget -q -O /dev/null --header "Cookie: user=1" http://$$replica:3000/report/1 &
            wget -q -O /dev/null "http://$$replica:3000/report/6?mode=private" &
            wget -q -O /dev/null --post-data "" http://$$replica:3000/cleanup &
          done
          wait
          sleep 0.1
        done
    depends_on: [one, two]

  prometheus:
    image: prom/prometheus:v3.5.0
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yml:/etc/prometheus/alerts.yml:ro
    ports: ["127.0.0.1:9090:9090"]

  grafana:
    image: grafana/grafana:12.0.0
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/singleflight.json
    volumes:
      - ./provisioning:/etc/grafana/provisioning:ro
      - ./grafana.json:/var/lib/grafana/dashboards/singleflight.json:ro
    ports: ["127.0.0.1:3002:3000"]
    depends_on: [prometheus]
