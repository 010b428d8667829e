import { DOWNTIME, type Incident } from "../incident.ts";

/** Incidents that begin with upgrades. */
export const UPGRADES_INCIDENTS: readonly Incident[] = [
  {
    id: "upgrades/old-timelines-after-upgrade",
    summary: "A major upgrade resets the timeline while the archive still has the old history files.",
    source: ["CloudNativePG #9830", "https://github.com/cloudnative-pg/cloudnative-pg/commit/a2f9d473d627"],
    expected: "Standbys stream after the upgrade, a restart and another switchover.",
    allowed: { clones: 2, sessions: "all" },
    maxDowntimeMs: DOWNTIME.upgrade,
  },
  {
    id: "upgrades/binaries-replaced-live",
    summary: "A minor update replaces PostgreSQL's binaries and libraries under the running server.",
    source: ["Mastodon #16631", "https://github.com/mastodon/mastodon/issues/16631"],
    expected: "Writes continue, and a rolling restart applies the update.",
    allowed: {},
    maxDowntimeMs: DOWNTIME.takeover,
  },
  {
    id: "upgrades/upgrade-removed-parameter",
    summary: "The configuration sets a parameter that the new major version has removed.",
    source: ["Crunchy PGO #2094", "https://github.com/CrunchyData/postgres-operator/issues/2094"],
    expected: "Writes continue. The upgrade succeeds, or is rejected with the parameter's name.",
    allowed: { clones: 2, sessions: "all" },
    maxDowntimeMs: DOWNTIME.none,
  },
  {
    id: "upgrades/upgrade-fails-midway",
    summary: "pg_upgrade fails midway on a monitoring view that depends on a changed system view.",
    source: ["postgres_exporter #75", "https://github.com/prometheus-community/postgres_exporter/issues/75"],
    expected: "The cluster stays writable on the old version, and the error names the cause.",
    allowed: { sessions: "all" },
    maxDowntimeMs: DOWNTIME.upgrade,
  },
  {
    id: "upgrades/unattended-service-restart",
    summary: "Unattended upgrades restart the HA manager's service on each node, without coordination.",
    source: ["Autobase #1440", "https://github.com/autobase-tech/autobase/issues/1440"],
    expected: "PostgreSQL keeps running on every node, and writes continue.",
    allowed: { sessions: "all" },
    maxDowntimeMs: DOWNTIME.none,
    added: "first_freeze",
  },
];
