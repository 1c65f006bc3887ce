# Three servers with one JetStream:  docker compose -f tools/packaging/compose.yaml up --build --wait
# Clients on this machine connect to the ports 4221, 4222 and 4223, without a password.
name: leat

x-server: &server
  build: { context: ../.., dockerfile: tools/packaging/Containerfile, target: nats }
  restart: unless-stopped
  # Other servers and the store may take ten seconds each.
  stop_grace_period: 30s
  healthcheck:
    test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:8222/healthz"]
    interval: 5s
    start_period: 60s

services:
  n1:
    <<: *server
    command: >-
      --name n1 --jetstream --store_dir /data --port 4222 --http_port 8222 --no_advertise
      --cluster_name leat --cluster nats://0.0.0.0:6222 --routes nats://n1:6222,nats://n2:6222,nats://n3:6222
    ports: ["127.0.0.1:4221:4222", "127.0.0.1:8221:8222"]
    volumes: ["n1:/data"]
  n2:
    <<: *server
    command: >-
      --name n2 --jetstream --store_dir /data --port 4222 --http_port 8222 --no_advertise
      --cluster_name leat --cluster nats://0.0.0.0:6222 --routes nats://n1:6222,nats://n2:6222,nats://n3:6222
    ports: ["127.0.0.1:4222:4222", "127.0.0.1:8222:8222"]
    volumes: ["n2:/data"]
  n3:
    <<: *server
    command: >-
      --name n3 --jetstream --store_dir /data --port 4222 --http_port 8222 --no_advertise
      --cluster_name leat --cluster nats://0.0.0.0:6222 --routes nats://n1:6222,nats://n2:6222,nats://n3:6222
    ports: ["127.0.0.1:4223:4222", "127.0.0.1:8223:8222"]
    volumes: ["n3:/data"]

volumes:
  n1:
  n2:
  n3:
