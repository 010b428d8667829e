/**
 * Compares a running server's settings with its configuration, to find those that were rejected or are not applied yet.
 *
 * @module
 */
import type { ConfigFiles } from "../config/files.ts";
import { STANDBY_LIMIT_NAMES } from "../host/control_file.ts";
import type { DataDir } from "../host/data_dir.ts";
import type { RunSql } from "./connection.ts";

/**
 * Selects the settings that need a restart. It omits the recovery settings left by a promotion without hot standby
 * (R19), which a primary ignores, and those that pgraft's command line overrides at every start.
 */
const PENDING_RESTART = `
select name from pg_catalog.pg_settings
where pending_restart and name not in ('hot_standby', 'recovery_target_timeline')
  and name not in ('hba_file', 'ident_file', 'listen_addresses', 'port', 'unix_socket_directories', 'cluster_name')
order by name`;

const REJECTED_PARAMETERS = `
select pg_catalog.format('%s: %s', name, error) as fault from pg_catalog.pg_file_settings
where error is not null and sourcefile like '%pgraft\_parameters.conf'
  and name not in (select name from pg_catalog.pg_settings where pending_restart)`;

const CURRENT_LIMITS = `
select name, setting::pg_catalog.float8 as "current", pg_catalog.pg_is_in_recovery() as standby from pg_catalog.pg_settings
where name = any(pg_catalog.string_to_array($1, ','))`;

/** The status of a running server's configuration. */
export interface ConfigurationView {
  /** Settings that differ until a restart. */
  readonly pendingRestart: readonly string[];
  /** Settings that this standby can lower only after its primary has (T30). */
  readonly pendingPrimary: readonly string[];
  /** PostgreSQL's errors about rejected settings; null for none. */
  readonly fault: string | null;
}

/** Which parameters wait for a restart, and which were rejected. */
export async function readConfigurationView(
  data: DataDir,
  files: ConfigFiles,
  run: RunSql,
): Promise<ConfigurationView> {
  const pending = await run<{ name: string }>(PENDING_RESTART);
  const faults = await run<{ fault: string }>(REJECTED_PARAMETERS);
  const { limits } = files.parameters;
  const rows = await run<{ name: string; current: number; standby: boolean }>(
    CURRENT_LIMITS,
    STANDBY_LIMIT_NAMES.join(","),
  );
  const required = (await data.control())?.standbyLimits;
  const needRestart = new Set(pending.map(({ name }) => name));
  if (!await data.walDisk.isPlaced()) needRestart.add("wal_dir");
  const needPrimary: string[] = [];

  // A primary lowers a limit at a restart, a standby only once its WAL allows it (T30).
  for (const { name, current, standby } of rows) {
    const isAboveConfigured = current > (limits.get(name) ?? current);
    if (!isAboveConfigured) continue;
    const canLower = !standby || current > (required?.get(name) ?? current);
    if (canLower) needRestart.add(name);
    else needPrimary.push(name);
  }

  const messages = faults.map(({ fault }) => fault);
  if (files.certificates.fault !== null) messages.push(files.certificates.fault);
  return {
    pendingRestart: [...needRestart].toSorted(),
    pendingPrimary: needPrimary.toSorted(),
    fault: messages.length > 0 ? messages.join("; ") : null,
  };
}

/** The limits that are lower on this standby than on its primary, which pauses replay (T30). */
export async function findLimitsBelowPrimary(data: DataDir, run: RunSql): Promise<string[]> {
  const control = await data.control();
  if (!control) return [];
  const rows = await run<{ name: string; value: string }>(
    `select name, pg_catalog.current_setting(name) as value from pg_catalog.unnest(pg_catalog.string_to_array($1, ',')) as name`,
    STANDBY_LIMIT_NAMES.join(","),
  );
  const tooLow = rows.filter(({ name, value }) => Number(value) < (control.standbyLimits.get(name) ?? 0));
  return tooLow.map(({ name }) => name);
}
