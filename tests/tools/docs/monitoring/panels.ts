/** One panel of the dashboard. Units and colors have Grafana's names. */
export type DashboardPanel =
  & { readonly title: string; readonly expr: string }
  & (
    | { readonly kind: "graph"; readonly unit: string; readonly legend: string }
    | { readonly kind: "name"; readonly legend: string }
    | {
      readonly kind: "number";
      readonly unit: string;
      readonly colors: readonly [belowOne: string, fromOne: string];
    }
    | {
      readonly kind: "states";
      readonly legend: string;
      /** For the values 0, 1, and so on. */
      readonly states: readonly (readonly [text: string, color: string])[];
    }
  );

/** The panels, by the title of their row. */
export const DASHBOARD_ROWS: Readonly<Record<string, readonly DashboardPanel[]>> = {
  Cluster: [
    {
      title: "Writable",
      expr: 'max(pgraft_cluster_writable{job="$job"})',
      kind: "number",
      unit: "bool_yes_no",
      colors: ["red", "green"],
    },
    {
      title: "Primary",
      expr:
        'topk(1, pgraft_postgresql_epoch{job="$job"} and pgraft_postgresql_accepting_writes{job="$job"} == 1) * on (job, instance) group_left (name) pgraft_node_info{job="$job"}',
      kind: "name",
      legend: "{{name}}",
    },
    { title: "Nodes up", expr: 'sum(up{job="$job"})', kind: "number", unit: "none", colors: ["red", "text"] },
    {
      title: "Node failures tolerated",
      expr: 'max(pgraft_cluster_spare_nodes{job="$job"} and on (job, instance) pgraft_is_leader{job="$job"} == 1)',
      kind: "number",
      unit: "none",
      colors: ["orange", "green"],
    },
    {
      title: "Failover paused",
      expr: 'max(pgraft_postgresql_paused{job="$job"})',
      kind: "number",
      unit: "bool_yes_no",
      colors: ["green", "orange"],
    },
    {
      title: "Last downtime",
      expr:
        'max(pgraft_postgresql_last_downtime_seconds{job="$job"} and on (job, instance) topk(1, pgraft_postgresql_epoch{job="$job"}))',
      kind: "number",
      unit: "s",
      colors: ["text", "text"],
    },
    {
      title: "Roles",
      expr:
        '(1 + pgraft_postgresql_streaming{job="$job"} + 2 * pgraft_postgresql_accepting_writes{job="$job"}) or 0 * (up{job="$job"} == 0)',
      kind: "states",
      legend: "{{instance}}",
      states: [["down", "red"], ["not serving", "orange"], ["standby", "blue"], ["primary", "green"]],
    },
    {
      title: "Cluster status reported by nodes",
      expr: 'sum by (code) (pgraft_cluster_service{job="$job"}) > 0',
      kind: "graph",
      unit: "none",
      legend: "{{code}}",
    },
    {
      title: "Firing alerts",
      expr: 'count by (alertname) (ALERTS{job="$job",alertstate="firing"})',
      kind: "graph",
      unit: "none",
      legend: "{{alertname}}",
    },
  ],
  Replication: [
    {
      title: "WAL not received",
      expr: 'pgraft_postgresql_lag_bytes{job="$job"}',
      kind: "graph",
      unit: "bytes",
      legend: "{{instance}}",
    },
    {
      title: "WAL not replayed",
      expr: 'pgraft_postgresql_replay_lag_bytes{job="$job"}',
      kind: "graph",
      unit: "bytes",
      legend: "{{instance}}",
    },
    {
      title: "Commits waiting for standbys",
      expr: 'pgraft_postgresql_sync_waiters{job="$job"}',
      kind: "graph",
      unit: "none",
      legend: "{{instance}}",
    },
    {
      title: "WAL retained by slots",
      expr: 'pgraft_postgresql_slot_retained_bytes{job="$job"}',
      kind: "graph",
      unit: "bytes",
      legend: "{{instance}} {{slot}}",
    },
    {
      title: "Failover candidates",
      expr:
        'max(pgraft_cluster_failover_candidates{job="$job"} and on (job, instance) pgraft_is_leader{job="$job"} == 1)',
      kind: "graph",
      unit: "none",
      legend: "standbys",
    },
    {
      title: "Parameters pending restart",
      expr: 'pgraft_postgresql_pending_restart{job="$job"}',
      kind: "graph",
      unit: "none",
      legend: "{{instance}}",
    },
  ],
  "Zones and sites": [
    {
      title: "Tolerates a zone failure",
      expr: 'max(pgraft_cluster_survives_zone{job="$job"} and on (job, instance) pgraft_is_leader{job="$job"} == 1)',
      kind: "states",
      legend: "zones",
      states: [["no", "orange"], ["yes", "green"]],
    },
    {
      title: "Commits stored in only one zone",
      expr:
        'max(pgraft_cluster_commits_in_one_zone{job="$job"} and on (job, instance) pgraft_is_leader{job="$job"} == 1)',
      kind: "states",
      legend: "commits",
      states: [["no", "green"], ["yes", "red"]],
    },
    {
      title: "Replication lag by site",
      expr:
        'max by (site) (pgraft_cluster_site_lag_seconds{job="$job"} and on (job, instance) pgraft_is_leader{job="$job"} == 1)',
      kind: "graph",
      unit: "s",
      legend: "{{site}}",
    },
  ],
  Clients: [
    {
      title: "PostgreSQL connections in use",
      expr: 'pgraft_postgresql_connections{job="$job"} / pgraft_postgresql_connection_limit{job="$job"}',
      kind: "graph",
      unit: "percentunit",
      legend: "{{instance}}",
    },
    {
      title: "Routed sessions",
      expr: 'sum by (port, node) (pgraft_router_sessions{job="$job"})',
      kind: "graph",
      unit: "none",
      legend: "{{port}} to node {{node}}",
    },
    {
      title: "Waiting clients",
      expr: 'pgraft_router_waiting{job="$job"}',
      kind: "graph",
      unit: "none",
      legend: "{{instance}}",
    },
    {
      title: "New connections",
      expr: 'rate(pgraft_router_accepted_total{job="$job"}[$__rate_interval])',
      kind: "graph",
      unit: "cps",
      legend: "{{instance}}",
    },
    {
      title: "Rejected connections",
      expr: 'sum by (reason) (rate(pgraft_router_refused_total{job="$job"}[$__rate_interval]))',
      kind: "graph",
      unit: "cps",
      legend: "{{reason}}",
    },
    {
      title: "Routed traffic",
      expr: 'sum by (from) (rate(pgraft_router_bytes_total{job="$job"}[$__rate_interval]))',
      kind: "graph",
      unit: "Bps",
      legend: "from {{from}}",
    },
  ],
  Raft: [
    {
      title: "Raft leader",
      expr: 'pgraft_has_leader{job="$job"} + pgraft_is_leader{job="$job"}',
      kind: "states",
      legend: "{{instance}}",
      states: [["no leader", "red"], ["follower", "blue"], ["leader", "green"]],
    },
    {
      title: "Round-trip time to peers",
      expr: 'pgraft_peer_round_trip_seconds{job="$job"}',
      kind: "graph",
      unit: "s",
      legend: "{{instance}} to node {{peer}}",
    },
    {
      title: "Raft log write latency, 99th percentile",
      expr: 'histogram_quantile(0.99, rate(pgraft_persist_duration_seconds_bucket{job="$job"}[$__rate_interval]))',
      kind: "graph",
      unit: "s",
      legend: "{{instance}}",
    },
  ],
  Nodes: [
    {
      title: "Free disk space",
      expr: 'min by (instance) (pgraft_disk_free_bytes{job="$job"} / pgraft_disk_size_bytes{job="$job"})',
      kind: "graph",
      unit: "percentunit",
      legend: "{{instance}}",
    },
    {
      title: "Time until certificates expire",
      expr: 'pgraft_certificate_expiry_timestamp_seconds{job="$job"} - time()',
      kind: "graph",
      unit: "s",
      legend: "{{instance}} {{server}}",
    },
    {
      title: "Event loop delay, 99th percentile",
      expr: 'histogram_quantile(0.99, rate(pgraft_event_loop_delay_seconds_bucket{job="$job"}[$__rate_interval]))',
      kind: "graph",
      unit: "s",
      legend: "{{instance}}",
    },
    {
      title: "pgraft CPU usage",
      expr: 'rate(process_cpu_seconds_total{job="$job"}[$__rate_interval])',
      kind: "graph",
      unit: "percentunit",
      legend: "{{instance}}",
    },
    {
      title: "pgraft memory usage",
      expr: 'process_resident_memory_bytes{job="$job"}',
      kind: "graph",
      unit: "bytes",
      legend: "{{instance}}",
    },
    {
      title: "API requests",
      expr: 'sum by (status) (rate(pgraft_http_requests_total{job="$job"}[$__rate_interval]))',
      kind: "graph",
      unit: "reqps",
      legend: "{{status}}",
    },
  ],
};
