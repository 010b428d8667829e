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
    "The problems that pgraft ctl backup list names; absent without a backup target",
    ({ health }) => health?.problems.length ?? null,
  ),
  gaugeOf(
    "pgraft_backup_archive_lag_seconds",
    "How far the archive is behind",
    ({ archive }) => secondsSince(archive?.archived_at_ms),
  ),
  gaugeOf(
    "pgraft_backup_missing_wal_ranges",
    "Gaps in the WAL since the oldest backup",
    ({ archive }) => archive?.gaps.length ?? null,
  ),
  gaugeOf(
    "pgraft_backup_age_seconds",
    "Time since the last base backup ended",
    ({ backups }) => secondsSince(backups.at(-1)?.ended_at_ms),
  ),
  gaugeOf(
    "pgraft_backup_test_age_seconds",
    "Time since the last test restore that passed",
    ({ archive }) => secondsSince(archive?.tested_at_ms),
  ),
  gaugeOf(
    "pgraft_backup_test_duration_seconds",
    "How long that test restore took",
    ({ archive }) => archive?.test_took_ms ? archive.test_took_ms / 1000 : null,
  ),
];
