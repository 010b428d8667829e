import { DOWNTIME, type Incident, PATRONI } from "../incident.ts";

/** Incidents that begin with memory. */
export const MEMORY_INCIDENTS: readonly Incident[] = [
  {
    id: "memory/shared-memory-removed",
    summary: "systemd-logind (RemoveIPC) deletes the primary's shared memory segments, so new logins fail.",
    source: ["Autobase #1200", "https://github.com/autobase-tech/autobase/pull/1200"],
    expected: "A failover makes logins work again.",
    allowed: { failovers: 1, sessions: "all" },
    maxDowntimeMs: DOWNTIME.timeout,
  },
  {
    id: "memory/full-dev-shm",
    summary: "/dev/shm fills up on the primary.",
    source: ["Crunchy PGO #1358", "https://github.com/CrunchyData/postgres-operator/issues/1358"],
    expected: "Writes continue.",
    allowed: {},
    maxDowntimeMs: DOWNTIME.none,
  },
  {
    id: "memory/query-exhausts-memory",
    summary: "A query exhausts the primary's memory and triggers the OOM killer.",
    source: ["Patroni #3027", "https://github.com/patroni/patroni/issues/3027"],
    expected: "Writes resume.",
    allowed: { failovers: 1, sessions: "all" },
    maxDowntimeMs: DOWNTIME.takeover,
  },
  {
    id: "memory/manager-oom-killed",
    summary: "The OOM killer kills the cluster manager on the primary, but not PostgreSQL.",
    source: ["pg_auto_failover #914", "https://github.com/hapostgres/pg_auto_failover/issues/914"],
    expected: "pgraft is restarted, and PostgreSQL keeps running as the primary.",
    allowed: { sessions: "all" },
    maxDowntimeMs: DOWNTIME.none,
  },
  {
    id: "memory/memory-allocations-fail",
    summary: "Memory allocations fail on the primary's host, as under strict overcommit.",
    source: ["Patroni README", `${PATRONI}/README.rst#memory-issue-on-python-311`],
    expected: "Writes resume no later than when memory is available again.",
    allowed: { failovers: 1, sessions: "all" },
    maxDowntimeMs: 30_000 + DOWNTIME.timeout,
  },
  {
    id: "memory/memory-thrashing",
    summary: "The primary's host runs short of memory and thrashes.",
    source: ["Logos Delivery #2967", "https://github.com/logos-messaging/logos-delivery/issues/2967"],
    expected: "Writes continue or resume while the host is short of memory.",
    allowed: { failovers: 1, sessions: "all" },
    maxDowntimeMs: 30_000 + DOWNTIME.timeout,
    added: "first_freeze",
  },
];
