/**
 * Incidents that were added after they had revealed a defect. Unlike the others, they say nothing about how pgraft does
 * at the first try.
 *
 * @module
 */
import { DOWNTIME, type Incident } from "./incident.ts";

/** The longest time that a replay leaves a fault in place, before it acts as the operator. */
const OPERATOR_DELAY_MS = 30_000;
/** How soon writes must resume after the operator has unset a setting that kept standbys out. */
export const SETTING_REVERTED_MS = 15_000;
/** How long the checks of `pgraft recover` can take, according to the runbook. */
const RECOVER_CHECKS_MS = 40_000;

export const ADDED_INCIDENTS: readonly Incident[] = [
  {
    id: "network/new-connections-dropped",
    summary: "A firewall reload drops new connections to the primary's PostgreSQL port, and keeps established ones.",
    source: ["Patroni #1040", "https://github.com/patroni/patroni/issues/1040"],
    expected: "The status names the primary and the nodes that cannot connect. Its switchover makes logins work again.",
    allowed: {},
    maxDowntimeMs: DOWNTIME.takeover,
    needsOperator: true,
  },
  {
    id: "network/connection-tracking-full",
    summary: "The primary's connection tracking table is full, so its host drops every new connection, in and out.",
    source: ["Nixpkgs #12987", "https://github.com/NixOS/nixpkgs/issues/12987"],
    expected: "The status blames the primary and no standby. Its switchover makes logins work again.",
    allowed: { sessions: "all" },
    maxDowntimeMs: DOWNTIME.takeover,
    needsOperator: true,
  },
  {
    id: "network/replica-port-blocked",
    summary: "A read replica's firewall does not admit its PostgreSQL port. The replica streams, so it is eligible.",
    source: [
      "PostgreSQL manual",
      "https://www.postgresql.org/docs/current/server-start.html#CLIENT-CONNECTION-PROBLEMS",
    ],
    expected:
      "One read-only login waits on each router. The status names them, and the replica returns once it is fixed.",
    allowed: {},
    maxDowntimeMs: DOWNTIME.none,
  },
  {
    id: "network/switchover-target-blocked",
    summary: "A standby's firewall admits the voters, but neither a read replica nor the application's host.",
    source: [
      "PostgreSQL manual",
      "https://www.postgresql.org/docs/current/server-start.html#CLIENT-CONNECTION-PROBLEMS",
    ],
    expected: "The dry run of a switchover to it names both routers. The switchover itself is not refused.",
    allowed: {},
    maxDowntimeMs: DOWNTIME.takeover,
  },
  {
    id: "network/flapping-link",
    summary: "The primary's link is down for 7 of every 8 seconds, so that no outage lasts `failover_timeout`.",
    source: ["repmgr #173", "https://github.com/EnterpriseDB/repmgr/issues/173"],
    expected: "The status reports the interruptions. Its failover restores service while the link is still flapping.",
    allowed: { failovers: 1, sessions: "all" },
    maxDowntimeMs: OPERATOR_DELAY_MS + DOWNTIME.takeover + DOWNTIME.blockedShutdown,
    needsOperator: true,
  },
  {
    id: "network/unheard-follower",
    summary: "A firewall blocks incoming connections to a standby's consensus port, but not its outgoing ones.",
    source: ["etcd #9563", "https://github.com/etcd-io/etcd/issues/9563"],
    expected: "Writes continue on the same primary, and the standby's own status says that its router admits nobody.",
    allowed: { sessions: "standby" },
    maxDowntimeMs: DOWNTIME.none,
  },
  {
    id: "network/router-follows-unheard-node",
    summary: "A firewall blocks the consensus port of the standby from which an application's router takes its routes.",
    source: ["etcd #9563", "https://github.com/etcd-io/etcd/issues/9563"],
    expected: "New sessions reach the primary through that router within 5 s, and for as long as the port is blocked.",
    allowed: { sessions: "standby" },
    maxDowntimeMs: DOWNTIME.none,
  },
  {
    id: "operators/tls-setting-keeps-standbys-out",
    summary: "The primary crashes after a change of `ssl_ciphers` with which no standby can connect to its successor.",
    source: [
      "PostgreSQL's manual",
      "https://www.postgresql.org/docs/17/runtime-config-connection.html#GUC-SSL-CIPHERS",
    ],
    expected: "The new primary admits no client while it waits. Writes resume within 15 s once the setting is unset.",
    allowed: { failovers: 1, sessions: "all" },
    maxDowntimeMs: DOWNTIME.takeover + OPERATOR_DELAY_MS + SETTING_REVERTED_MS,
    needsOperator: true,
  },
  {
    id: "disks/all-disks-full",
    summary: "A growing table fills the data disks of all nodes.",
    source: ["CloudNativePG #4521", "https://github.com/cloudnative-pg/cloudnative-pg/issues/4521"],
    expected: "The status says that writes fail, and names the disk. Writes resume when the disks are enlarged.",
    allowed: { failovers: 1, sessions: "all" },
    maxDowntimeMs: OPERATOR_DELAY_MS + DOWNTIME.takeover + DOWNTIME.restart,
    needsOperator: true,
  },
  {
    id: "hosts/postgres-port-taken",
    summary: "After a standby's reboot, another PostgreSQL server holds its port.",
    source: ["Patroni #1228", "https://github.com/patroni/patroni/issues/1228"],
    expected: "The node votes and routes, the status names the port, and the node rejoins when the port is free.",
    allowed: { sessions: "standby" },
    maxDowntimeMs: DOWNTIME.none,
  },
  {
    id: "hosts/replica-ahead-after-lost-quorum",
    summary: "Two of three voters are lost. The third was lagging, and a read replica has every commit.",
    source: ["repmgr #181", "https://github.com/EnterpriseDB/repmgr/issues/181"],
    expected: "Each survivor shows its WAL position, also after a reboot. Recovering the highest loses no commit.",
    allowed: { failovers: 1, sessions: "all" },
    maxDowntimeMs: OPERATOR_DELAY_MS + RECOVER_CHECKS_MS + DOWNTIME.takeover + DOWNTIME.restart,
    needsOperator: true,
  },
  {
    id: "disks/primary-out-of-inodes",
    summary: "Small files use up the inodes of the primary's disk, while most of its space is free.",
    source: ["Prometheus BOSH release #210", "https://github.com/cloudfoundry/prometheus-boshrelease/issues/210"],
    expected: "A standby takes over, and the status names the inodes. The node rejoins when the files are deleted.",
    allowed: { failovers: 1, sessions: "all" },
    maxDowntimeMs: DOWNTIME.timeout,
  },
  {
    id: "clients/multixact-wraparound",
    summary: "A forgotten transaction blocks vacuum until PostgreSQL refuses new multixacts.",
    source: [
      "PostgreSQL manual",
      "https://www.postgresql.org/docs/current/routine-vacuuming.html#VACUUM-FOR-MULTIXACT-WRAPAROUND",
    ],
    expected: "The status names the multixacts. After its fix, rows can be locked again on the same primary.",
    allowed: {},
    maxDowntimeMs: DOWNTIME.none,
    needsOperator: true,
  },
];
