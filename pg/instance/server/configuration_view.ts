/**
 * Compares a running server's settings with its configuration, to find those that were rejected or are not applied yet.
 *
 * The "limits" are five settings, such as `max_connections`, that must be at least as high on a standby as on its
 * primary. A standby learns the primary's values from the WAL, and records them in pg_control.
 *
 * @module
 */
import type { ConfigFiles } from "../config/files.ts";
import { STANDBY_LIMIT_NAMES } from "../host/control_file.ts";
import type { DataDir } from "../host/data_dir.ts";
import type { RunSql } from "./connection.ts";

/**
 * Selects the settings that need a restart. It omits the recovery settings left by a promotion without hot standby
 * mode, which a primary ignores, and those that pgraft's command line overrides at every start.
 */
const PENDING_RESTART = `
select name from pg_catalog.pg_settings
where pending_restart and name not in ('hot_standby', 'recovery_target_timeline')
  and name not in ('hba_file', 'ident_file', 'listen_addresses', 'port', 'unix_socket_directories', 'cluster_name')
order by name`;

/**
 * Selects the errors in pgraft's parameter file. PostgreSQL also lists a pending restart as an error; that is omitted.
 */
const REJECTED_PARAMETERS = `
select pg_catalog.format('%s: %s', name, error) as fault
from pg_catalog.pg_file_settings
where error is not null and sourcefile like '%pgraft\_parameters.conf'
  and name not in (select name from pg_catalog.pg_settings where pending_restart)`;

const CURRENT_LIMITS = `
select name, setting::pg_catalog.float8 as "current", pg_catalog.pg_is_in_recovery() as standby
from pg_catalog.pg_settings
where name = any(pg_catalog.string_to_array($1, ','))`;

const CURRENT_VALUES = `
select name, pg_catalog.current_setting(name) as value
from pg_catalog.unnest(pg_catalog.string_to_array($1, ',')) as name`;

/** The status of a running server's configuration. */
export interface ConfigurationView {
  /** Settings that differ until a restart. */
  readonly pendingRestart: readonly string[];
  /** Settings that this standby can lower only after its primary has. */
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
  const primaryLimits = (await data.control())?.standbyLimits;
  const needRestart = new Set(pending.map(({ name }) => name));
  if (!await data.walDisk.isPlaced()) needRestart.add("wal_dir");
  const needPrimary: string[] = [];

  // Limits are set on the command line, and may have been raised to the primary's, so compare them explicitly.
  for (const { name, current, standby } of rows) {
    const configured = limits.get(name);
    const isAboveConfigured = configured !== undefined && current > configured;
    if (!isAboveConfigured) continue;

    // A restart always lowers a primary's limit. It lowers a standby's only after the primary has lowered its own.
    const onPrimary = primaryLimits?.get(name);
    const isAbovePrimary = onPrimary !== undefined && current > onPrimary;
    const canLower = !standby || isAbovePrimary;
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

/** The limits that are lower on this standby than on its primary, which pauses replay. */
export async function findLimitsBelowPrimary(data: DataDir, run: RunSql): Promise<string[]> {
  const control = await data.control();
  // Without a valid pg_control, the primary's values are unknown, so no limit is known to be too low.
  if (!control) return [];
  const rows = await run<{ name: string; value: string }>(
    CURRENT_VALUES,
    STANDBY_LIMIT_NAMES.join(","),
  );
  const tooLow = rows.filter(({ name, value }) => {
    const onPrimary = control.standbyLimits.get(name);
    return onPrimary !== undefined && Number(value) < onPrimary;
  });
  return tooLow.map(({ name }) => name);
}
