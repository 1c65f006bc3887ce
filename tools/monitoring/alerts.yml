# Alert rules for Prometheus. They expect a scrape job named `leat`; `leat manual monitoring` describes the metrics.
groups:
  - name: leat
    rules:
      - alert: LeatDown
        expr: up{job="leat"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
      - alert: LeatUnhealthy
        expr: leat_healthy == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not healthy; /healthz and /live give the reason"
      - alert: LeatStorageFault
        expr: sum without (core) (leat_core_storage_faults) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "A disk of {{ $labels.instance }} is full, has failed or hangs"
      - alert: LeatNoMetaLeader
        expr: leat_meta_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no meta leader, so streams cannot be created or changed"
      - alert: LeatStreamsWithoutLeader
        expr: leat_streams{state="leaderless"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} streams on {{ $labels.instance }} have no leader and take no messages"
      - alert: LeatMessagesLost
        expr: sum without (log) (increase(leat_lost_messages_total[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has removed messages that no replica could read"
      - alert: LeatStreamsDegraded
        expr: leat_streams{state=~"degraded|catching_up"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} streams on {{ $labels.instance }} have a replica that is offline or behind"
      - alert: LeatDamagedMessages
        expr: sum without (log) (leat_damaged_messages + increase(leat_repaired_messages_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damaged messages; check its disk"
      - alert: LeatCopiesSetAside
        expr: sum without (log) (leat_copies_set_aside) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps copies of another history; its /healthz names them"
      - alert: LeatFrequentElections
        # A restart of one server costs each of its streams one leader.
        expr: >
          sum without (log) (increase(leat_leaders_lost_total[15m]))
          > 5 * (1 + sum without (state) (leat_streams))
        labels: {severity: warning}
        annotations:
          summary: "The streams on {{ $labels.instance }} keep losing their leaders"
      - alert: LeatSlowFlushes
        expr: histogram_quantile(0.99, rate(leat_flush_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Log {{ $labels.log }} of {{ $labels.instance }} takes {{ $value | humanizeDuration }} for one flush in 100"
      - alert: LeatCleaningBehind
        expr: avg_over_time(leat_cleaning_holds_publishers[10m]) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Publishers wait for the cleaning of log {{ $labels.log }} of {{ $labels.instance }}"
      - alert: LeatCoreSaturated
        expr: rate(leat_core_cpu_seconds_total[5m]) > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Core {{ $labels.core }} of {{ $labels.instance }} is {{ $value | humanizePercentage }} busy"
      - alert: LeatMemoryNearLimit
        # Caches take what is free, and give it back.
        expr: sum without (purpose) (leat_memory_bytes{purpose!="caches"}) / leat_memory_limit_bytes > 0.7
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} needs {{ $value | humanizePercentage }} of its memory limit"
      - alert: LeatStorageNearLimit
        expr: leat_jetstream_stored_bytes / (leat_jetstream_limit_bytes > 0) > 0.85
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its limit for {{ $labels.storage }} streams"
      - alert: LeatClientsNearLimit
        expr: sum without (core) (leat_core_clients) / (leat_clients_limit > 0) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of the clients that it may have"
      - alert: LeatSlowConsumers
        expr: increase(leat_slow_consumers_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has cut off a {{ $labels.kind }} that read too slowly"
      - alert: LeatConsumerFallingBehind
        # Without the instance, since the series moves with the leader of the stream.
        expr: >
          max without (instance) (leat_consumer_pending_messages) > 10000
          and max without (instance) (deriv(leat_consumer_pending_messages[15m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Consumer {{ $labels.consumer }} of {{ $labels.stream }} is {{ $value }} messages behind, and losing ground"
      - alert: LeatKeyStuck
        expr: >
          max without (instance) (leat_consumer_parked_messages) > 0
          and max without (instance) (delta(leat_consumer_ack_floor_sequence[5m])) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} messages of consumer {{ $labels.consumer }} of {{ $labels.stream }} wait for a key that its info names"
      - alert: LeatDeadLettersWait
        expr: max without (instance) (leat_consumer_dead_letter_target_failing) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Consumer {{ $labels.consumer }} of {{ $labels.stream }} cannot store its dead letters; its info says why"
      - alert: LeatDeadLetters
        expr: sum without (instance) (increase(leat_consumer_dead_letters_total[10m])) > 0
        labels: {severity: info}
        annotations:
          summary: "Jobs of consumer {{ $labels.consumer }} of {{ $labels.stream }} have failed; `leat redrive list` shows them"
      - alert: LeatBackupFails
        expr: leat_backup_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write its backup; its log and /healthz say why"
      - alert: LeatBackupBehind
        expr: leat_backup_lag_seconds > 2 * leat_backup_interval_seconds + 300
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The backup of {{ $labels.instance }} lacks the last {{ $value | humanizeDuration }}"
      - alert: LeatStreamsLost
        expr: leat_backup_left_out_streams > 0 or leat_tiering_lost_streams > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has lost streams of its archive, or does not serve them; see its log"
      - alert: LeatChangesLost
        expr: leat_backup_streams_with_losses > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Streams on {{ $labels.instance }} have lost changes that their backup has; see its log"
      - alert: LeatTieringFails
        expr: leat_tiering_failing == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write or read archived messages: its disks fill, or readers wait"
      - alert: LeatCertificateExpires
        expr: leat_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
