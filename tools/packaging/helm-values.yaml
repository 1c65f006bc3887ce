# Values for the official chart of nats-server: three Leats with one JetStream. README.md has the commands.
container:
  image:
    # Built from the Containerfile with `--target nats`.
    fullImageName: registry.example.com/leat:latest
  # Leat runs one thread for each whole processor of the limit, and keeps to 3/4 of the memory.
  resources:
    requests: { cpu: "2", memory: 2Gi }
    limits: { cpu: "2", memory: 2Gi }

config:
  cluster:
    enabled: true
    replicas: 3
  jetstream:
    enabled: true
    fileStore:
      pvc:
        size: 10Gi
  # Settings that only Leat has.
  merge:
    leat:
      log_format: json

podTemplate:
  topologySpreadConstraints:
    kubernetes.io/hostname:
      maxSkew: 1
      whenUnsatisfiable: ScheduleAnyway
