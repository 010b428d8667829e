# pgraft's alerts. See docs/operate/monitoring.md.
# "deno task docs monitoring" writes this file from tests/tools/docs/monitoring/alerts.ts.
groups:
  - name: pgraft
    rules:
      - alert: PgraftNotWritable
        expr: max by (job) (pgraft_cluster_writable) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: No node reports a primary that accepts connections and writes"
          description: "Run `pgraft ctl status` for the reason, and `pgraft ctl failover status` to see what is blocking a failover."

      - alert: PgraftPrimaryPartlyReachable
        expr: max by (job, node) (pgraft_findings{code=~"primary_connections|primary_intermittent"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: New connections to the primary fail, or it is intermittently unreachable, and no failover follows"
          description: "`pgraft ctl status` names the affected nodes, and the command that moves the primary."

      - alert: PgraftNoLeader
        expr: count by (job) (pgraft_node_info) unless max by (job) (pgraft_has_leader) == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: There is no Raft leader, so routers reject read-write connections and failover is not possible"
          description: "Start the missing nodes, or repair the network between them. Only if the quorum is permanently lost, use the `pgraft recover` command that `pgraft ctl status` reports."

      - alert: PgraftClusterDown
        expr: max by (job) (up{job=~"pgraft.*"}) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: Prometheus cannot scrape any node"
          description: "Run `pgraft ctl status` on a node. If the cluster works, check `listen` in `[api]`, the firewall, the token and the certificates."

      - alert: PgraftNotScraped
        expr: absent(up{job=~"pgraft.*"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: No scrape job name starts with pgraft, so a cluster outage would not trigger an alert"
          description: "Rename the job, or repair its service discovery."

      - alert: PgraftNodeDown
        expr: up{job=~"pgraft.*"} == 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: Prometheus cannot scrape the node"
          description: "Check the node's log and start the node. It rejoins automatically. If the host is lost, replace it or run `pgraft ctl node remove NODE`."

      - alert: PgraftNodeIsolated
        expr: (pgraft_node_info unless on (job, instance) pgraft_has_leader == 1) and on (job) pgraft_is_leader == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: The node is running but cannot reach the Raft leader"
          description: "Check connectivity on the Raft port in both directions. The node's log shows whether it was rejected, is still joining, or was removed."

      - alert: PgraftNodeUnreachable
        expr: max by (job, node) (pgraft_findings{code="node_unreachable",cause="",severity!="expected"}) unless on (job) (up == 0 or pgraft_has_leader == 0)
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: A node is unreachable from its peers, although no scraped node is down or isolated"
          description: "Run the command that `pgraft ctl health` suggests. If the job does not scrape that node, add it."

      - alert: PgraftNoSpareNode
        expr: max by (job) (pgraft_cluster_service{code=~"not_fault_tolerant|fault_tolerance_unknown"} and on (job, instance) pgraft_is_leader == 1) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: One more failure may stop writes, or fault tolerance is unknown"
          description: "Bring back the nodes that `pgraft ctl status` shows as missing, and do not restart any others. A two-node cluster needs a witness."

      - alert: PgraftNoFailoverCandidate
        expr: max by (job) (pgraft_findings{code=~"no_candidate",severity!="expected"} and on (job, instance) pgraft_is_leader == 1)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: No streaming standby can be promoted"
          description: "`pgraft ctl failover status` gives the reason for each node. Bring a standby back, end its maintenance, or remove its `nofailover` tag."

      - alert: PgraftDegraded
        expr: max by (job) (pgraft_findings{code=~"degraded",severity!="expected"} and on (job, instance) pgraft_is_leader == 1)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: New commits exist only on the primary"
          description: "Bring the standby back online. Synchronous replication resumes when it has caught up. `pgraft ctl replication mode strict` blocks commits in this situation instead."

      - alert: PgraftFailoverPaused
        expr: max by (job) (pgraft_findings{code=~"paused",severity!="expected"} and on (job, instance) pgraft_is_leader == 1)
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: Automatic failover is paused"
          description: "Run `pgraft ctl failover resume` when maintenance is complete."

      - alert: PgraftPrimaryChanged
        expr: max by (job) (pgraft_postgresql_epoch) > (max by (job) (pgraft_postgresql_epoch offset 10m) > 0)
        for: 0s
        labels:
          severity: info
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: The primary changed or restarted in the last ten minutes"
          description: "`pgraft ctl history` shows the reason and the downtime. Check that the old primary is streaming again."

      - alert: PgraftFrequentElections
        expr: max by (job) (increase(pgraft_leader_changes_total[15m])) > 5
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: The Raft leader changed more than five times in 15 minutes"
          description: "Look for packet loss, slow disks and overloaded hosts. On a slow network, raise `election_timeout`."

      - alert: PgraftPostgresNotServing
        expr: max by (job, node) (pgraft_findings{code="server",cause="",severity!="expected"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: PostgreSQL is not serving as a primary or streaming standby, or pgraft reports an error for it"
          description: "`pgraft ctl status` shows the finding, or the progress of a clone. PostgreSQL's log is `run/server.log` in the node's directory."

      - alert: PgraftReplicationLag
        expr: max by (job, node) (pgraft_findings{code="lag",cause="",severity!="expected"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: Replication lag is at least 16 MB or 10 s because WAL is arriving too slowly"
          description: "Check the standby's network and disk. If it falls behind by more than `max_slot_wal_keep_size`, it needs the archive or a new clone."

      - alert: PgraftReplayLag
        expr: max by (job, node) (pgraft_findings{code="replay_lag",cause="",severity!="expected"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: Replay lag is at least 16 MB or 10 s, so reads are stale and promotion would be slow"
          description: "Check the standby for long-running queries, a slow disk, and `pg_is_wal_replay_paused()`."

      - alert: PgraftSlotRetainsWal
        expr: max by (job, node) (pgraft_findings{code=~"slot"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: A replication slot is inactive, or retains more than half of max_slot_wal_keep_size"
          description: "Start its standby or consumer before it reaches `max_slot_wal_keep_size` (half of the free disk space by default). Drop your own slots if they are no longer needed."

      - alert: PgraftSlotLost
        expr: max by (job, node) (pgraft_findings{code=~"slot_lost"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: WAL required by a replication slot has been removed"
          description: "pgraft recreates its own slots. Drop any other lost slot and reinitialize its consumer. Consider a higher `max_slot_wal_keep_size`."

      - alert: PgraftArchiveBehind
        expr: max by (job) (pgraft_findings{code=~"backup_upload|backup_behind",severity!="expected"} and on (job, instance) pgraft_is_leader == 1)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: WAL archiving is failing, or its delay exceeds upload_interval by more than a minute"
          description: "`pgraft ctl backup list` shows the reason. Fix the repository before the unarchived WAL exceeds `max_backlog`."

      - alert: PgraftBackupProblem
        expr: max by (job) (pgraft_findings{code=~"backup_wal_missing|backup_missing|backup_overdue|backup_failed|backup_test_failed|backup_test_overdue|backup_repository|backup_key|backup_damaged|backup_history_damaged|backup_copy_damaged|backup_bad_page|backup_unaudited|backup_claim_lost|backup_unknown_archive|backup_untested",severity!="expected"} and on (job, instance) pgraft_is_leader == 1)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: A backup or test restore is missing or has failed, or the archive is missing WAL, is corrupted or shares its repository with another cluster"
          description: "`pgraft ctl backup list` reports the problem and how to fix it."

      - alert: PgraftDiskLow
        expr: max by (job, node) (pgraft_findings{code=~"disk"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: A disk has less than 15% of its space or inodes free, or less than max_wal_size"
          description: "Enlarge the disk, or free space. Look for unused slots, a failing `archive_command`, and data that was moved aside. A clone needs disk space for a second data directory."

      - alert: PgraftDiskFull
        expr: max by (job, node) (pgraft_findings{code="disk",severity="problem"}) or max by (job, instance) (pgraft_disk_full) == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: A disk has less than 5% of its space or inodes free, or is rejecting writes"
          description: "Free space now, and check the other nodes: they hold the same data. Never delete files in `pg_wal` or `raft`."

      - alert: PgraftDiskSlow
        expr: 1 - rate(pgraft_persist_duration_seconds_bucket{le="0.256"}[5m]) / ignoring (le) rate(pgraft_persist_duration_seconds_count[5m]) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: More than 10% of Raft log writes take over 256 ms"
          description: "Each step of a failover waits for such a write. Check the disk, or move the node's directory to a dedicated disk."

      - alert: PgraftNodeOverloaded
        expr: 1 - rate(pgraft_event_loop_delay_seconds_bucket{le="0.1"}[5m]) / ignoring (le) rate(pgraft_event_loop_delay_seconds_count[5m]) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: Event loop delay exceeds 100 ms in more than 10% of samples"
          description: "An overloaded node may be considered down. Check CPU limits and swapping, and let pgraft raise its priority (`nice` in `[node]`)."

      - alert: PgraftConnectionsHigh
        expr: max by (job, node) (pgraft_findings{code=~"connections"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: At least 80% of PostgreSQL's connections are in use"
          description: "Reduce client pool sizes, or raise `max_connections` with `pgraft ctl config set`."

      - alert: PgraftCertificateExpiresSoon
        expr: max by (job, node) (pgraft_findings{code=~"certificate|certificate_expiry"})
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: A certificate expires within 14 days"
          description: "Replace the files that `pgraft ctl health` reports. The node loads them without a restart."

      - alert: PgraftCertificateExpiring
        expr: max by (job, node) (pgraft_findings{code=~"certificate_expiry"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: A certificate expires within a day, or has expired"
          description: "Replace the certificate before restarting anything: only established connections keep working after it expires. If it is already replaced, check the node's log for why the new one was rejected."

      - alert: PgraftTokenExpiresSoon
        expr: max by (job) (pgraft_findings{code=~"token_expiry",severity!="expected"} and on (job, instance) pgraft_is_leader == 1)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: A named token expires within 14 days"
          description: "Replace and then revoke the tokens that `pgraft ctl health` reports. A standalone router terminates its sessions when its token expires."

      - alert: PgraftKeysNearQuota
        expr: max by (job) (pgraft_findings{code=~"kv_quota",severity!="expected"} and on (job, instance) pgraft_is_leader == 1)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: The key-value store uses more than 80% of its quota"
          description: "Delete keys, or raise `kv_quota` with `pgraft ctl config set`. At the quota, key-value writes are rejected."

      - alert: PgraftRestartPending
        expr: max by (job) (pgraft_findings{code=~"restart",severity!="expected"} and on (job, instance) pgraft_is_leader == 1)
        for: 1h
        labels:
          severity: info
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: Changed parameters require a restart"
          description: "`pgraft ctl restart --pending` restarts one node at a time, the primary last."

      - alert: PgraftConfigRefused
        expr: max by (job, node) (pgraft_findings{code=~"config"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: PostgreSQL rejected the cluster's parameters or pg_hba rules"
          description: "`pgraft ctl config show` gives the reason. Correct the value, or run `pgraft ctl config rollback VERSION`."

      - alert: PgraftRoleHookFailed
        expr: max by (job, node) (pgraft_findings{code=~"role_hook"})
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: The on_role_change program failed"
          description: "See the node's log for the error. pgraft does not retry: repair the program and restart pgraft, which runs it again."

      - alert: PgraftLongMaintenance
        expr: max by (job, node) (pgraft_findings{code=~"maintenance"})
        for: 1h
        labels:
          severity: info
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: The node is still in maintenance"
          description: "Run `pgraft ctl node maintenance NODE off` when maintenance is complete."

      - alert: PgraftRouterDrained
        expr: pgraft_router_drained == 1
        for: 1h
        labels:
          severity: info
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: The router is drained and is not accepting new sessions"
          description: "Run `pgraft ctl node router resume` on that node."

      - alert: PgraftRouterSelfTestFailing
        expr: sum without (state) (pgraft_router_self_test{state=~"failing|intermittent"}) == 1 unless on (job) max by (job) (pgraft_cluster_writable) == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: Logins through the router fail, all the time or on and off"
          description: "`pgraft ctl status` and the router's log quote the error that its clients get."

      - alert: PgraftRouterRefusesClients
        expr: rate(pgraft_router_refused_total{reason!~"bad_startup|startup_timeout|not_allowed"}[2m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: The router is repeatedly rejecting connections"
          description: "Run `pgraft ctl node router status` on that node, and look up the alert's `reason` in `docs/reference/messages.md`."

      - alert: PgraftStandaloneRouterFailing
        expr: max by (job) (pgraft_findings{code=~"standalone_router_failing|standalone_router_intermittent",cause=""})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: A standalone router cannot reach the primary, or reaches it only intermittently"
          description: "`pgraft ctl status` names the router, and quotes the error that its clients get."

      - alert: PgraftStandaloneRouterUntested
        expr: max by (job) (pgraft_findings{code=~"standalone_router_untested",severity!="expected"} and on (job, instance) pgraft_is_leader == 1)
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: A standalone router is too old to test whether it reaches the primary"
          description: "Upgrade the routers that `pgraft ctl upgrade --check` lists."

      - alert: PgraftStandaloneRouterCertificate
        expr: max by (job) (pgraft_findings{code=~"standalone_router_certificate",severity!="expected"} and on (job, instance) pgraft_is_leader == 1)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: The certificate of a standalone router expires within 14 days, or has expired"
          description: "`pgraft ctl status` names the router. Replace its certificate and key; no restart is required."

      - alert: PgraftMixedVersions
        expr: count by (job) (count by (job, version) (pgraft_node_info)) > 1
        for: 1h
        labels:
          severity: info
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: The nodes run different versions of pgraft"
          description: "Finish the upgrade."

      - alert: PgraftProblem
        expr: max by (job, node, code) (pgraft_findings{code!~"not_writable|no_quorum|router_failing|primary_connections|primary_intermittent|node_unreachable|no_candidate|degraded|paused|server|lag|replay_lag|slot|slot_lost|backup_upload|backup_behind|backup_wal_missing|backup_missing|backup_overdue|backup_failed|backup_test_failed|backup_test_overdue|backup_repository|backup_key|backup_damaged|backup_history_damaged|backup_copy_damaged|backup_bad_page|backup_unaudited|backup_claim_lost|backup_unknown_archive|backup_untested|disk|connections|certificate|certificate_expiry|token_expiry|kv_quota|restart|config|role_hook|maintenance|standalone_router_failing|standalone_router_intermittent|standalone_router_untested|standalone_router_certificate",severity="problem",cause=""})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance $labels.job \"pgraft\" }}: The cluster has a problem that no other alert covers"
          description: "`pgraft ctl health` shows the cause and how to fix it."
