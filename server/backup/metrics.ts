import type {
  CollectedMetric,
  MetricRegistry,
} from "../platform/observe/metrics.ts";
import type { BackupsJson } from "./schemas.ts";

function secondsSince(atMs: number | null | undefined): number | null {
  return atMs ? Math.max(0, Date.now() - atMs) / 1000 : null;
}

const GAUGES: readonly Omit<CollectedMetric<BackupsJson>, "type">[] = [
  {
    name: "pgraft_backup_problems",
    help:
      "The problems that pgraft ctl backup list names; absent without a backup target",
    read: ({ health }) => health?.problems.length ?? null,
  },
  {
    name: "pgraft_backup_archive_lag_seconds",
    help: "How far the archive is behind",
    read: ({ archive }) => secondsSince(archive?.archived_at_ms),
  },
  {
    name: "pgraft_backup_archive_gaps",
    help: "Gaps in the WAL since the oldest backup",
    read: ({ archive }) => archive?.gaps.length ?? null,
  },
  {
    name: "pgraft_backup_age_seconds",
    help: "Time since the last base backup ended",
    read: ({ backups }) => secondsSince(backups.at(-1)?.ended_at_ms),
  },
  {
    name: "pgraft_backup_test_age_seconds",
    help: "Time since the last test restore that passed",
    read: ({ archive }) => secondsSince(archive?.tested_at_ms),
  },
  {
    name: "pgraft_backup_test_duration_seconds",
    help: "How long that test restore took",
    read: ({ archive }) =>
      archive?.test_took_ms ? archive.test_took_ms / 1000 : null,
  },
];

/**
 * Defines the metrics of backups.
 *
 * @param metrics The node's metrics.
 * @param backups Returns this node's view; null before it has one.
 */
export function defineBackupMetrics(
  metrics: MetricRegistry,
  backups: () => BackupsJson | null,
): void {
  metrics.read(backups, GAUGES.map((one) => ({ ...one, type: "gauge" })));
}
