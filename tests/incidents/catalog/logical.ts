import { DOWNTIME, type Incident } from "../incident.ts";

/** Incidents that begin with logical replication. */
export const LOGICAL_INCIDENTS: readonly Incident[] = [
  {
    id: "logical/silent-logical-publisher",
    summary: "The cluster subscribes to a publisher that sends nothing while it decodes a large transaction.",
    source: ["pg_repack #458", "https://github.com/reorg/pg_repack/issues/458"],
    expected: "The subscription catches up.",
    allowed: {},
    maxDowntimeMs: DOWNTIME.none,
  },
  {
    id: "logical/slow-logical-subscriber",
    summary: "A logical subscriber applies a large transaction so slowly that it stops replying to the primary.",
    source: ["PgDog #991", "https://github.com/pgdogdev/pgdog/issues/991"],
    expected: "The subscriber catches up.",
    allowed: {},
    maxDowntimeMs: DOWNTIME.none,
  },
  {
    id: "logical/consumer-blocks-demotion",
    summary: "A logical replication client keeps the primary from shutting down during a demotion.",
    source: ["Patroni #3022", "https://github.com/patroni/patroni/issues/3022"],
    expected: "A switchover completes although the client never confirms the WAL.",
    allowed: {},
    maxDowntimeMs: DOWNTIME.takeover + DOWNTIME.blockedShutdown,
  },
  {
    id: "logical/leftover-failover-slot",
    summary: "A switchover leaves the original of a logical failover slot on the former primary.",
    source: ["Patroni #3493", "https://github.com/patroni/patroni/commit/d97b91e95643"],
    expected: "The slot's consumer misses no row after a switchover and a switchover back.",
    allowed: {},
    maxDowntimeMs: DOWNTIME.takeover,
  },
  {
    id: "logical/standby-blocks-decoding",
    summary: "A standby stays down while a logical failover slot waits for its physical slot.",
    source: ["CloudNativePG #10626", "https://github.com/cloudnative-pg/cloudnative-pg/issues/10626"],
    expected: "New rows reach the subscriber while the standby is down.",
    allowed: { sessions: "standby" },
    maxDowntimeMs: DOWNTIME.none,
  },
  {
    id: "logical/publication-all-tables",
    summary: "A publication FOR ALL TABLES blocks updates of every table without a replica identity.",
    source: ["pg_repack #235", "https://github.com/reorg/pg_repack/issues/235"],
    expected: "Writes continue, and a switchover succeeds.",
    allowed: {},
    maxDowntimeMs: DOWNTIME.takeover,
  },
  {
    id: "logical/abandoned-cdc-slot",
    summary: "A change data capture client dies, and its logical slot retains ever more WAL on the primary.",
    source: ["Michal Drozd, slot bloat", "https://www.michal-drozd.com/en/blog/postgresql-replication-slot-bloat/"],
    expected: "Writes continue, the disk does not fill up, and the status reports the slot.",
    allowed: {},
    maxDowntimeMs: DOWNTIME.none,
    added: "first_freeze",
  },
];
