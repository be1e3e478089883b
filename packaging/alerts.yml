# Prometheus alert rules. docs/operate/monitor.md shows how to collect the metrics. Give each cluster a job of its own.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastDown
        expr: absent(holdfast_health) or (last_over_time(holdfast_health[1d]) unless holdfast_health)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Holdfast reports no metrics"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/deploy/install.md#running-as-a-service

      - alert: HoldfastFailed
        expr: holdfast_health == 2
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Holdfast has lost too many OSDs, or its metadata has failed"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/operate/monitor.md#health

      - alert: HoldfastDegraded
        expr: holdfast_health == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Holdfast has reduced redundancy"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/operate/monitor.md#health

      - alert: HoldfastOsdDown
        expr: holdfast_osd_up == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "OSD {{ $labels.osd }} is out of service"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/recover/a-disk.md#replace-the-disk

      - alert: HoldfastDiskFailing
        expr: max by (job) (avg_over_time(holdfast_repair_impaired_osds[30m])) > 0.5
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A disk is slow or partly unreadable; holdfast status names it"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/operate/maintain.md#slow-and-failing-disks

      - alert: HoldfastDataUnreadable
        expr: holdfast_repair_lost_stripes > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} stripes are beyond repair"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/recover/by-symptom.md#files-are-unreadable

      - alert: HoldfastRepairBlocked
        expr: holdfast_repair_waiting_stripes > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "No OSD can take the missing shards of {{ $value }} stripes"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/operate/maintain.md#automatic-repair

      - alert: HoldfastNearlyFull
        expr: holdfast_space_usable_free_bytes / holdfast_space_usable_bytes < 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Holdfast has less than 10 % free space"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/operate/grow-and-shrink.md#the-cluster-is-full

      - alert: HoldfastQuotaNearlyFull
        expr: >-
          max by (job, bucket, path) (holdfast_quota_used_bytes / holdfast_quota_limit_bytes > 0.9
          or holdfast_quota_used_files / holdfast_quota_limit_files > 0.9)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.bucket }}{{ $labels.path }} uses {{ $value | humanizePercentage }} of its quota"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/use/buckets.md#at-the-limit

      - alert: HoldfastNoLeader
        expr: holdfast_cluster_has_leader == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The node reaches no metadata leader"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/operate/grow-and-shrink.md#voters

      - alert: HoldfastVoterDown
        expr: max by (job) (holdfast_cluster_voters - holdfast_cluster_voters_up) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Voters that do not answer: {{ $value }}"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/operate/grow-and-shrink.md#voters

      - alert: HoldfastClockSkew
        expr: max by (job) (holdfast_cluster_clock_skew_seconds) > 2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The nodes' clocks differ by {{ $value | humanizeDuration }}"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/reference/status.md#warnings-and-notes

      - alert: HoldfastScrubOverdue
        expr: max by (job) (holdfast_repair_unverified_age_seconds) > 60 * 86400
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Some data has not been verified for 60 days"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/operate/maintain.md#scrub

      - alert: HoldfastBackupOld
        expr: time() - max by (job) (max_over_time(holdfast_meta_backup_timestamp_seconds[3d])) > 2 * 86400
        for: 1d
        labels:
          severity: warning
        annotations:
          summary: "The metadata has no recent backup"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/operate/back-up.md#back-up-the-metadata

      - alert: HoldfastSnapshotOverdue
        expr: max by (job) (holdfast_snapshot_schedules_overdue) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Snapshot schedules that take no snapshots: {{ $value }}"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/use/snapshots.md#an-overdue-schedule

      - alert: HoldfastReplicaBehind
        expr: max by (job, bucket) (holdfast_replica_lag_seconds - 2 * holdfast_replica_interval_seconds) > 900
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The replica {{ $labels.bucket }} is behind its source"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/operate/second-site.md#a-replica-has-stopped

      - alert: HoldfastReplicaPointHeld
        expr: max by (job, bucket) (holdfast_replica_held_points) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Much of the source of {{ $labels.bucket }} was removed or rewritten"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/operate/second-site.md#a-snapshot-is-pinned

      - alert: HoldfastReplicaDiffers
        expr: max by (job, bucket) (holdfast_replica_differences) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The replica {{ $labels.bucket }} differed from its source"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/operate/second-site.md#verify-it

      - alert: HoldfastReplicaUnverified
        expr: max by (job, bucket) (holdfast_replica_verification_age_seconds - 2 * (holdfast_replica_verification_interval_seconds > 0)) > 900
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The verification of the replica {{ $labels.bucket }} is overdue"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/operate/second-site.md#verify-it

      - alert: HoldfastWebhookBehind
        expr: max by (job, webhook) (holdfast_webhook_lag_seconds) > 900
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The webhook {{ $labels.webhook }} is more than 15 minutes behind"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/use/events.md#a-webhook-is-failing

      - alert: HoldfastWebhookLostEvents
        expr: max by (job, webhook) (increase(holdfast_webhook_lost_events_total[1h])) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The webhook {{ $labels.webhook }} has lost events"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/use/events.md#a-webhook-is-failing

      - alert: HoldfastCertificateExpires
        expr: holdfast_s3_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The gateway's certificate expires within a week"
          runbook_url: file://@PREFIX@/share/doc/holdfast/docs/secure/tls-and-proxies.md#https
