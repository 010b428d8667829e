import { DOWNTIME, type Incident } from "../incident.ts";

/** Incidents that begin with DNS. */
export const DNS_INCIDENTS: readonly Incident[] = [
  {
    id: "dns/crash-without-dns",
    summary: "A backend crashes on the primary during a DNS outage.",
    source: ["repmgr #173", "https://github.com/EnterpriseDB/repmgr/issues/173"],
    expected: "Writes resume while DNS is still down.",
    allowed: { failovers: 1, sessions: "all" },
    maxDowntimeMs: DOWNTIME.takeover,
  },
  {
    id: "dns/dns-outage",
    summary: "DNS lookups fail on all nodes for 30 seconds.",
    source: ["repmgr #175", "https://github.com/EnterpriseDB/repmgr/issues/175"],
    expected: "Writes and logins continue.",
    allowed: {},
    maxDowntimeMs: DOWNTIME.none,
  },
  {
    id: "dns/unreachable-aaaa-records",
    summary: "The nodes' host names gain AAAA records for unreachable IPv6 addresses.",
    source: ["PgBouncer #559", "https://github.com/pgbouncer/pgbouncer/issues/559"],
    expected: "Writes continue, and a switchover succeeds.",
    allowed: {},
    maxDowntimeMs: DOWNTIME.takeover,
  },
  {
    id: "dns/primary-name-vanishes",
    summary: "The primary's host fails and its name disappears from DNS at the same time.",
    source: ["Patroni #1930", "https://github.com/patroni/patroni/issues/1930"],
    expected: "A standby takes over while the name does not resolve.",
    allowed: { failovers: 1, sessions: "all" },
    maxDowntimeMs: DOWNTIME.timeout,
  },
  {
    id: "dns/slow-dns-lookups",
    summary: "DNS lookups succeed but take five seconds each during a failover.",
    source: ["vm0 #21751", "https://github.com/vm0-ai/vm0/issues/21751"],
    expected: "A standby takes over, and the former primary rejoins, while lookups are slow.",
    allowed: { failovers: 1, sessions: "all" },
    maxDowntimeMs: DOWNTIME.takeover,
  },
  {
    id: "dns/hostname-resolves-to-loopback",
    summary: "After a reboot, cloud-init maps a node's own host name to 127.0.1.1.",
    source: ["cloud-init #2215", "https://github.com/canonical/cloud-init/issues/2215"],
    expected: "The node rejoins, and every router reaches it after a switchover.",
    allowed: { sessions: "standby" },
    maxDowntimeMs: DOWNTIME.takeover,
    added: "first_freeze",
  },
];
