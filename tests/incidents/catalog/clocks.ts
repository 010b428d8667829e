import { DOWNTIME, type Incident } from "../incident.ts";

/** Incidents that begin with clocks. */
export const CLOCKS_INCIDENTS: readonly Incident[] = [
  {
    id: "clocks/clock-steps-back",
    summary: "The primary's clock is set back by five minutes.",
    source: ["Patroni #3560", "https://github.com/patroni/patroni/issues/3560"],
    expected: "Writes continue.",
    allowed: {},
    maxDowntimeMs: DOWNTIME.none,
  },
  {
    id: "clocks/clock-jumps-ahead",
    summary: "A node's clock jumps eight hours ahead, and is corrected during a restart.",
    source: ["CockroachDB #74909", "https://github.com/cockroachdb/cockroach/issues/74909"],
    expected: "Writes continue, and the node rejoins after its restart.",
    allowed: { sessions: "all" },
    maxDowntimeMs: DOWNTIME.takeover,
  },
  {
    id: "clocks/boot-with-stale-clock",
    summary: "A host boots with its clock years in the past, before its certificates became valid.",
    source: ["k3s #6368", "https://github.com/k3s-io/k3s/issues/6368"],
    expected: "Writes continue, and the node rejoins when its clock is corrected.",
    allowed: { sessions: "standby" },
    maxDowntimeMs: DOWNTIME.none,
  },
];
