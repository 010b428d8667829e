import { DOWNTIME, type Incident, PATRONI, stallOf } from "../incident.ts";

/** Incidents that begin with extensions. */
export const EXTENSIONS_INCIDENTS: readonly Incident[] = [
  {
    id: "extensions/extension-needs-environment",
    summary: "A foreign data wrapper depends on an environment variable of the service, such as ORACLE_HOME.",
    source: ["Patroni #1224", "https://github.com/patroni/patroni/pull/1224"],
    expected: "With `pass_environment`, PostgreSQL has the variable before and after a switchover.",
    allowed: {},
    maxDowntimeMs: DOWNTIME.takeover,
  },
  {
    id: "extensions/stat-statements-stall",
    summary: "Garbage collection in pg_stat_statements stalls queries on the primary, including monitoring.",
    source: ["Patroni 4.1.4", `${PATRONI}/docs/releases.rst#version-414`],
    expected: "Writes resume on the same primary.",
    allowed: {},
    maxDowntimeMs: stallOf(5000),
  },
  {
    id: "extensions/extension-blocks-shutdown",
    summary: "An extension's background worker hangs and never exits during a switchover.",
    source: ["Patroni #2365", "https://github.com/patroni/patroni/issues/2365"],
    expected: "The switchover completes, and the former primary rejoins.",
    allowed: { sessions: "all" },
    maxDowntimeMs: DOWNTIME.takeover + DOWNTIME.blockedShutdown,
  },
  {
    id: "extensions/extension-segfaults",
    summary: "An extension segfaults repeatedly on whichever node is the primary.",
    source: ["credcheck #55", "https://github.com/HexaCluster/credcheck/issues/55"],
    expected: "Writes resume after each of four crashes. A node whose rewind is interrupted may be cloned.",
    allowed: { failovers: 4, clones: 3, sessions: "all" },
    maxDowntimeMs: DOWNTIME.takeover,
  },
  {
    id: "extensions/preload-library-unloadable",
    summary: "A preloaded library is replaced by an incompatible build, so PostgreSQL cannot restart.",
    source: ["pglogical #475", "https://github.com/2ndQuadrant/pglogical/issues/475"],
    expected: "Writes continue or resume, and the status names the library.",
    allowed: { failovers: 1, sessions: "all" },
    maxDowntimeMs: DOWNTIME.takeover + DOWNTIME.restart,
  },
];
