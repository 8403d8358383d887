# A trial consortium: three departments with sample data behind nginx.
# See docs/guides/containers.md.
# Not for real data: one process creates all keys, and the tokens are public.
#
# The containers may start in any order. There is no depends_on, because podman-compose does not
# honour all of its conditions.
name: concordat-trial

x-restricted: &restricted
  restart: unless-stopped
  read_only: true
  tmpfs:
    - /tmp:mode=1777
  cap_drop:
    - ALL
  security_opt:
    - no-new-privileges:true

x-node: &node
  <<: *restricted
  image: concordat-trial
  pull_policy: never
  stop_grace_period: 20s
  healthcheck:
    start_period: 5m # includes the set-up

services:
  # Creates the consortium on the first start, serves the registry's sample API, and prints the
  # URLs and tokens.
  trial:
    <<: *node
    build: # the nodes use this image too
      context: ..
      dockerfile: docker/Dockerfile
      target: trial
    entrypoint: ["env", "--block-signal=TERM", "python3", "-m", "node.admin.trial"]
    command: ["${REGISTRY_PORT:-8404}", "${SERVICE_DESK_PORT:-8400}", "${TAX_OFFICE_PORT:-8405}"]
    healthcheck:
      test: ["CMD", "test", "-e", "/tmp/ready"]
      interval: 5s
      start_period: 5m
    tmpfs:
      - /tmp:mode=1777
      - /var/lib/concordat # unused here; otherwise the image would create an anonymous volume
    volumes:
      - registry:/trial/registry
      - service-desk:/trial/service-desk
      - tax-office:/trial/tax-office
      - shared:/trial/shared

  registry:
    <<: *node
    volumes:
      - registry:/var/lib/concordat
      - shared:/trial/shared:ro

  service-desk:
    <<: *node
    volumes:
      - service-desk:/var/lib/concordat
      - shared:/trial/shared:ro

  tax-office:
    <<: *node
    volumes:
      - tax-office:/var/lib/concordat
      - shared:/trial/shared:ro

  nginx:
    <<: *restricted
    image: docker.io/library/nginx:1.28
    user: "65534:65534"
    # Docker and Podman have their DNS servers at different addresses.
    entrypoint:
      - sh
      - -c
      - >-
        sed -n '/^nameserver/ { s/nameserver\(.*\)/resolver\1 valid=2s ipv6=off;/p; q }'
        /etc/resolv.conf > /tmp/resolver.conf && exec nginx -e stderr -c /etc/nginx/trial.conf
    volumes:
      - ./trial/nginx.conf:/etc/nginx/trial.conf:ro,z
    ports:
      - "127.0.0.1:${REGISTRY_PORT:-8404}:8404"
      - "127.0.0.1:${SERVICE_DESK_PORT:-8400}:8400"
      - "127.0.0.1:${TAX_OFFICE_PORT:-8405}:8405"

  prometheus:
    <<: *restricted
    profiles: [monitoring]
    image: docker.io/prom/prometheus:v3.5.0
    command: ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus"]
    volumes:
      - ./trial/prometheus.yml:/etc/prometheus/prometheus.yml:ro,z
      - ./monitoring/alerts.yml:/etc/prometheus/alerts.yml:ro,z
      - prometheus:/prometheus
    ports:
      - "127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"

  grafana:
    <<: *restricted
    profiles: [monitoring]
    image: docker.io/grafana/grafana:12.1.0
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/concordat.json
      GF_LOG_LEVEL: warn
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
      # No calls to grafana.com.
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_ANALYTICS_CHECK_FOR_PLUGIN_UPDATES: "false"
      GF_PLUGINS_PREINSTALL_DISABLED: "true"
    volumes:
      - ./trial/grafana-datasource.yml:/etc/grafana/provisioning/datasources/concordat.yml:ro,z
      - ./trial/grafana-dashboards.yml:/etc/grafana/provisioning/dashboards/concordat.yml:ro,z
      - ./monitoring/dashboard.json:/etc/grafana/dashboards/concordat.json:ro,z
      - grafana:/var/lib/grafana
    ports:
      - "127.0.0.1:${GRAFANA_PORT:-3000}:3000"

volumes:
  registry:
  service-desk:
  tax-office:
  shared:
  prometheus:
  grafana:
