/**
 * The Prometheus metrics of backups. They are derived from the response of `GET /v1/backups`, so the two always agree.
 *
 * @module
 */
import { type CollectedMetric, gaugeOf } from "../../platform/observe/metrics.ts";
import type { BackupsJson } from "../schemas.ts";

function secondsSince(atMs: number | null | undefined): number | null {
  return atMs ? Math.max(0, Date.now() - atMs) / 1000 : null;
}

export const BACKUP_METRICS: readonly CollectedMetric<BackupsJson>[] = [
  gaugeOf(
    "pgraft_backup_problems",
    "Number of problems reported by pgraft ctl backup list; absent if no backup repository is configured",
    ({ health }) => health?.problems.length ?? null,
  ),
  gaugeOf(
    "pgraft_backup_archive_lag_seconds",
    "WAL archiving lag in seconds",
    ({ archive }) => secondsSince(archive?.archived_at_ms),
  ),
  gaugeOf(
    "pgraft_backup_missing_wal_ranges",
    "Number of WAL ranges missing from the archive since the oldest base backup",
    ({ archive }) => archive?.gaps.length ?? null,
  ),
  gaugeOf(
    "pgraft_backup_age_seconds",
    "Seconds since the last base backup completed",
    ({ backups }) => secondsSince(backups.at(-1)?.ended_at_ms),
  ),
  gaugeOf(
    "pgraft_backup_test_age_seconds",
    "Seconds since the last successful test restore",
    ({ archive }) => secondsSince(archive?.tested_at_ms),
  ),
  gaugeOf(
    "pgraft_backup_test_duration_seconds",
    "Duration of the last successful test restore in seconds",
    ({ archive }) => archive?.test_duration_ms ? archive.test_duration_ms / 1000 : null,
  ),
];
