# Prometheus alerting rules. Each alert explains the problem and names the command that shows details.
# `runbook` is a path in Understudy's documentation.
groups:
  - name: understudy
    rules:
      - alert: UnderstudyDown
        expr: up{job="understudy"} == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: The supervisor of {{ $labels.instance }} does not answer.
          description: Clients may still be served, but nothing is monitored. Check the member's service or pod; on one machine, run `understudy up`.
          runbook: docs/runbook.md#understudydown
      - alert: UnderstudyNoPrimary
        expr: understudy_verdict{verdict="no-primary"} == 1
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: There has been no primary for 15 s.
          description: Writes wait, and will fail. See `understudy status` and `understudy events`.
          runbook: docs/runbook.md#understudynoprimary
      - alert: UnderstudyNotProtected
        expr: understudy_protected == 0 unless understudy_standby == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Acknowledged writes are not protected.
          description: A commit may be acknowledged before a replica holds it. `understudy status` says why. Usually a replica must be brought back or added.
          runbook: docs/runbook.md#understudynotprotected
      - alert: UnderstudyStandbyCutOff
        expr: understudy_standby == 1 and understudy_standby_streaming == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The standby cluster has not followed its source for 2 minutes.
          description: A loss of the source now loses what it wrote meanwhile. See the alarms in `understudy status`.
          runbook: docs/runbook.md#understudystandbycutoff
      - alert: UnderstudyArchiveBehind
        expr: time() - understudy_archive_newest_timestamp_seconds > 300
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The archive has nothing of the last {{ $value | humanizeDuration }}.
          description: "`understudy status` says why. The servers keep WAL for it up to `max_slot_wal_keep_size`; after that, moments are lost."
          runbook: docs/runbook.md#understudyarchivebehind
      - alert: UnderstudyNoBackup
        expr: time() - understudy_archive_last_backup_timestamp_seconds > 172800
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: No base backup has reached the archive for two days.
          description: Going back takes longer the older the last one is. See `backup-failed` in `understudy events`.
          runbook: docs/runbook.md#understudynobackup
      - alert: UnderstudyAlarm
        expr: understudy_alarm_active{code!~"proxy-missing|etcd-node-down"} == 1
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.member }} has raised the alarm {{ $labels.code }}."
          description: "`understudy status` gives its cause."
          runbook: docs/runbook.md#{{ $labels.code }}
      - alert: UnderstudyMemberDown
        expr: understudy_member_up == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: PostgreSQL of {{ $labels.member }} has not run for 2 minutes.
          description: See `understudy events` and its log.
          runbook: docs/runbook.md#understudymemberdown
      - alert: UnderstudyReplicaLags
        expr: (understudy_member_replay_lag_seconds - understudy_member_apply_delay_seconds) > 30 or (understudy_member_replay_lag_seconds unless understudy_member_apply_delay_seconds) > 30
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.member }} shows data that is {{ $value }} s old."
          description: A long query there, a slow disk, or more writes than it can replay.
          runbook: docs/runbook.md#understudyreplicalags
      - alert: UnderstudyReplicaStuck
        expr: understudy_member_stage_lag_bytes{stage="sent"} > 67108864
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.member }} has not been sent {{ $value | humanize1024 }}B of WAL."
          description: The network to it, or its walreceiver, does not keep up. Beyond `max_slot_wal_keep_size` it must be cloned again.
          runbook: docs/runbook.md#understudyreplicastuck
      - alert: UnderstudyReplayPaused
        expr: understudy_member_replay_paused == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Replay on {{ $labels.member }} has been paused for 15 minutes.
          description: It takes no reads, and its WAL grows. `select pg_wal_replay_resume()` there.
          runbook: docs/runbook.md#understudyreplaypaused
      - alert: UnderstudyRouterDown
        expr: understudy_router_up == 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: No router has run for 15 s.
          description: Clients cannot connect. See `understudy events` and log/proxy.log in the data directory.
          runbook: docs/runbook.md#understudyrouterdown
      - alert: UnderstudyProxyDown
        expr: up{job="understudy-proxy"} == 0 or understudy_alarm_active{code="proxy-missing"} == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: A proxy has not run for 2 minutes.
          description: Its clients need another proxy. `understudy status` names it, unless it was stopped on purpose.
          runbook: docs/runbook.md#understudyproxydown
      - alert: UnderstudyRouterBusy
        expr: avg_over_time(understudy_router_event_loop_utilization_ratio[2m]) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A worker of {{ $labels.instance }} is almost never idle.
          description: Statements wait in the router. Raise `proxy.workers` where cores are idle, or add proxies.
          runbook: docs/runbook.md#understudyrouterbusy
      - alert: UnderstudyRouterRefusesClients
        expr: increase(understudy_router_refused_clients_total[5m]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A router has refused clients at `proxy.maxClients` in the last 5 minutes.
          description: "The alarm `router-full` in `understudy events` names the largest user, and the command that ends its clients."
          runbook: docs/runbook.md#understudyrouterrefusesclients
      - alert: UnderstudyPoolShort
        expr: sum by (instance, member, role) (understudy_router_pool_waiting) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} clients have been waiting for a connection to {{ $labels.member }}."
          description: All connections are busy, and `understudy activity list` shows the clients that hold them. Shorter transactions, a larger `proxy.poolSize`, or more replicas for reads.
          runbook: docs/runbook.md#understudypoolshort
      - alert: UnderstudyReplicasUnused
        expr: understudy_router_replicas_unused == 1
        for: 30m
        labels: { severity: info }
        annotations:
          summary: The cluster is busy, but its replicas get almost no reads.
          description: "`understudy status` names the reasons, and what to change."
          runbook: docs/runbook.md#understudyreplicasunused
      - alert: UnderstudyHoldsFail
        expr: increase(understudy_router_hold_failures_total[5m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "Statements failed after they were held ({{ $labels.cause }})."
          description: There was no primary for longer than `proxy.holdTimeoutMs`, or too many statements waited for one.
          runbook: docs/runbook.md#understudyholdsfail
      - alert: UnderstudyDataLost
        expr: increase(understudy_events_total{kind="data-lost"}[10m]) > 0
        labels: { severity: critical }
        annotations:
          summary: A change of the primary has lost writes.
          description: How many bytes, and where the WAL was set aside, is in `understudy events`.
          runbook: docs/runbook.md#understudydatalost
      - alert: UnderstudyStatementsHeld
        expr: understudy_router_held > 0
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} statements have been waiting in the router."
          description: They wait for a primary or for a replica that is fresh enough.
          runbook: docs/runbook.md#understudystatementsheld
      - alert: UnderstudyPaused
        expr: understudy_paused == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The cluster has been paused for an hour.
          description: A primary that dies is not replaced. `understudy cluster resume` when the work is done.
          runbook: docs/runbook.md#understudypaused
      - alert: UnderstudyPrimaryChanged
        expr: changes(understudy_term[10m]) > 2
        labels: { severity: warning }
        annotations:
          summary: The primary has changed {{ $value }} times in 10 minutes.
          description: See the reasons in `understudy events`; the machine may be overloaded.
          runbook: docs/runbook.md#understudyprimarychanged
      - alert: UnderstudyDiskFills
        expr: understudy_disk_free_bytes / understudy_disk_size_bytes < 0.1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is {{ $value | humanizePercentage }} free."
          description: "Writes stop when it is full. `understudy_database_bytes`, `understudy_wal_bytes` and `understudy_slot_held_bytes` tell what takes the space."
          runbook: docs/runbook.md#understudydiskfills
      - alert: UnderstudySessionsNearLimit
        expr: sum by (job, instance, member) (understudy_sessions) / on (job, instance, member) understudy_sessions_limit > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.member }} uses {{ $value | humanizePercentage }} of its max_connections."
          description: "Connect through the router, which shares connections, or raise max_connections."
          runbook: docs/runbook.md#understudysessionsnearlimit
      - alert: UnderstudyLongTransaction
        expr: understudy_longest_transaction_seconds > 3600
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A transaction on {{ $labels.member }} has been open for {{ $value | humanizeDuration }}."
          description: "Vacuum cannot remove rows that it may still see. `understudy activity list --in-transaction` names its client, and `understudy activity terminate ID` ends it."
          runbook: docs/runbook.md#understudylongtransaction
      - alert: UnderstudyBlockedSessions
        expr: understudy_sessions_blocked > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} sessions on {{ $labels.member }} have been waiting for locks."
          description: "`understudy activity list --blocking` names the clients that hold them, and `understudy activity terminate ID` ends one."
          runbook: docs/runbook.md#understudyblockedsessions
      - alert: UnderstudyTransactionIds
        expr: understudy_database_transaction_id_age > 1000000000
        for: 1h
        labels: { severity: critical }
        annotations:
          summary: "Database {{ $labels.database }} has used half of its transaction IDs since it was last frozen."
          description: "Autovacuum does not get through. Look for long transactions (`understudy activity list --in-transaction`) and forgotten replication slots, then run VACUUM FREEZE."
          runbook: docs/runbook.md#understudytransactionids
      - alert: UnderstudySlotHoldsWal
        expr: understudy_slot_held_bytes > 2147483648
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.member }} keeps {{ $value | humanize1024 }}B of WAL for the slot {{ $labels.slot }}."
          description: "Its consumer is away or slow. Drop the slot if nobody needs it: `select pg_drop_replication_slot(…)`."
          runbook: docs/runbook.md#understudyslotholdswal
      - alert: UnderstudyCheckpointsForced
        expr: increase(understudy_checkpoints_total{cause="requested"}[1h]) > 30
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.member }} had {{ $value | humanize }} checkpoints in an hour because of much WAL."
          description: "They slow writes down. Raise max_wal_size if the disk has room."
          runbook: docs/runbook.md#understudycheckpointsforced
      - alert: UnderstudyCertificateEnds
        expr: understudy_certificate_end_timestamp_seconds - time() < 1814400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The certificate {{ $labels.file }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          description: "After that, connections are refused. Replace the file; it is read again without a restart."
          runbook: docs/runbook.md#understudycertificateends
      - alert: UnderstudyEtcdNodeDown
        expr: understudy_etcd_node_up == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The etcd node {{ $labels.node }} has not worked for 2 minutes."
          description: "Without most of the nodes there is no failover. `understudy machine status` says what is wrong."
          runbook: docs/runbook.md#understudyetcdnodedown
      - alert: UnderstudyEtcdFills
        expr: understudy_etcd_database_bytes > 1717986918
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The etcd node {{ $labels.node }} has {{ $value | humanize1024 }}B of data."
          description: "At 2 GB it takes no more writes, and there is no failover. Compact and defragment it (etcdctl compact, etcdctl defrag)."
          runbook: docs/runbook.md#understudyetcdfills
