/**
 * Ejection: converts a stopped node's data directory to a standalone PostgreSQL that no longer needs pgraft. It needs
 * no quorum and no SQL connection, so it also serves as the last resort for a broken cluster.
 *
 * @module
 */
import { join } from "node:path";
import { listNames, messageOf, nullIfMissing, removeIfExists, syncPath } from "../../base/mod.ts";
import type { NamedHbaRule } from "../cluster/mod.ts";
import {
  plainSocketDir,
  readSetting,
  readWrittenParameters,
  writePlainRules,
  writePlainSettings,
} from "./config/ejected_files.ts";
import { type EjectRecoveryOptions, endRecovery, RECOVERY_NAME } from "./eject_recovery.ts";
import type { DataDir } from "./host/data_dir.ts";
import { renameDurably, writeDurably } from "./host/disk.ts";
import { PROBE_FILE } from "./host/disk_probe.ts";
import { ACTIVE_HBA_FILE, ACTIVE_IDENT_FILE, MARK_FILE, PARAMETERS_FILE } from "./host/layout.ts";
import { linkTarget } from "./host/wal_disk.ts";
import type { Instance } from "./instance.ts";
import { GUARD_TAKEOVER_FILE } from "./server/guard.ts";
import { SLOT_PREFIX } from "./server/slots.ts";

/** pgraft's files in the data directory, which a standalone server does not need. */
const LEFTOVERS = [
  PARAMETERS_FILE,
  ACTIVE_HBA_FILE,
  ACTIVE_IDENT_FILE,
  MARK_FILE,
  "promote",
  PROBE_FILE,
  `pg_wal/${PROBE_FILE}`,
];
/** The byte range of the database OID in a slot's state file. It is nonzero only for a logical slot. */
const SLOT_DATABASE_OID = { start: 80, end: 84 };

/** What the node knows of its cluster. */
export interface EjectionOptions extends EjectRecoveryOptions {
  /** The cluster's parameters and rules. If null, because they cannot be read, the server keeps its last ones. */
  readonly config: { readonly parameters: ReadonlyMap<string, string>; readonly hba: readonly NamedHbaRule[] } | null;
  /** The location of the cluster's backup repository, if it has one. */
  readonly backupTarget: string | null;
}

/**
 * Ejects a data directory that has passed the checks in eject_checks.ts.
 *
 * Each step is idempotent, so an interrupted ejection can be rerun. The settings come first, because they remove the
 * upstream. The pg_hba rules and standby.signal come last, so that until then any other start still yields a standby
 * that rejects clients (R25).
 */
export async function ejectDataDir(instance: Instance, options: EjectionOptions): Promise<void> {
  const { data, files } = instance;
  // A killed agent leaves a guard process that stops PostgreSQL after a grace period (R8). It would interrupt the clean
  // shutdown, unless this file tells it that another process has taken over.
  await writeDurably(join(data.runDir, GUARD_TAKEOVER_FILE), `${RECOVERY_NAME}\n`);
  await instance.stop("fast");
  await files.prepare();

  const parameters = await fitToSlots(data, await chooseParameters(instance, options));
  const rules = await chooseRules(instance, options);
  await writePlainSettings(data, { ...await files.parameters.withStandbyLimits(), parameters }, { mayArchive: true });
  const isCleanPrimary = (await data.control())?.controlState === "shut down";
  if (!isCleanPrimary) await endRecovery(instance, options);

  // Write the settings again, because the replayed WAL may have raised limits such as max_connections (T30).
  const mayArchive = await mayKeepArchiving(data, options);
  await writePlainSettings(data, { ...await files.parameters.withStandbyLimits(), parameters }, { mayArchive });
  // The fillers made the recovery skip timeline IDs (R17).
  await instance.wal.removeFillerHistory();
  await dropOwnSlots(data);
  await writePlainRules(data, rules);
  for (const name of [...LEFTOVERS, "recovery.signal", "standby.signal"]) await removeIfExists(data.file(name));
  await syncPath(data.path);
}

/** The cluster's parameters if they pass validation. After any failure, which is reported, the server's last ones. */
async function chooseParameters(
  { data, files }: Instance,
  { config, note }: EjectionOptions,
): Promise<ReadonlyMap<string, string>> {
  if (config === null) return await readWrittenParameters(data);
  const fault = await files.parameters.check(config.parameters).catch(messageOf);
  if (fault === null) return config.parameters;
  await note(`The latest cluster parameters failed validation, so the server keeps its previous values: ${fault}`);
  return await readWrittenParameters(data);
}

/**
 * Raises `wal_level` and `max_replication_slots` to what the existing slots need. A change that was still waiting for a
 * restart could otherwise prevent the start.
 */
async function fitToSlots(data: DataDir, configured: ReadonlyMap<string, string>): Promise<Map<string, string>> {
  const parameters = new Map(configured);
  const names = await listNames(data.file("pg_replslot"));
  const configuredSlots = configured.get("max_replication_slots");
  const slots = configuredSlots === undefined ? names.length : Math.max(names.length, Number(configuredSlots));
  for (const name of names) {
    if (await isLogicalSlot(data, name)) parameters.set("wal_level", "logical");
  }
  return parameters.set("max_replication_slots", String(slots));
}

/** Reads a slot's type from its state file, because the server is stopped. False if that file is missing. */
async function isLogicalSlot(data: DataDir, name: string): Promise<boolean> {
  const state = await nullIfMissing(Deno.readFile(data.file(`pg_replslot/${name}/state`)));
  if (state === null) return false;
  const databaseOid = state.subarray(SLOT_DATABASE_OID.start, SLOT_DATABASE_OID.end);
  return databaseOid.some((byte) => byte !== 0);
}

/** The cluster's pg_hba rules if they pass validation. After any failure, which is reported, the last valid ones. */
async function chooseRules({ files }: Instance, { config, note }: EjectionOptions): Promise<readonly NamedHbaRule[]> {
  if (config !== null) {
    const fault = await files.checkRules(config.hba).catch(messageOf);
    if (fault === null) return config.hba;
    await note(`The latest pg_hba rules failed validation, so the server keeps its previous rules: ${fault}`);
  }
  if (files.acceptedRules === null) {
    await note("The cluster's pg_hba rules are not available on this node. Add your rules to pg_hba.conf");
  }
  return files.acceptedRules?.rules ?? [];
}

/** Whether `archive_command` may stay. The ejected server must not write to the cluster's backup repository. */
async function mayKeepArchiving(data: DataDir, { backupTarget, note }: EjectionOptions): Promise<boolean> {
  if (backupTarget === null) return true;
  // For the target /backups/a, this matches /backups/a/wal but not /backups/a2.
  const target = backupTarget.replace(/\/+$/, "");
  const repository = new RegExp(`${RegExp.escape(target)}(?![\\w.-])`);
  if (!repository.test(await readSetting(data, "archive_command"))) return true;
  await note("Archiving was disabled because archive_command refers to the cluster's backup repository");
  return false;
}

/** Drops pgraft's slots as PostgreSQL would: by a rename to `.tmp`, which the next start cleans up after a crash. */
async function dropOwnSlots(data: DataDir): Promise<void> {
  for (const name of await listNames(data.file("pg_replslot"))) {
    if (!name.startsWith(SLOT_PREFIX)) continue;
    const slot = data.file(`pg_replslot/${name}`);
    const dropped = `${slot}.tmp`;
    await renameDurably(slot, dropped);
    await removeIfExists(dropped);
  }
}

/** Says what the operator must know about an ejected directory, one sentence per line. */
export async function describeEjected(data: DataDir): Promise<string[]> {
  const socketDir = plainSocketDir(data);
  const walDir = await linkTarget(data.file("pg_wal"));
  const socketLocation = socketDir === "." ? data.path : socketDir;
  const notes = [
    `The configuration file is ${data.file("postgresql.conf")}, and the socket directory is ${socketLocation}`,
  ];
  if (walDir !== null) notes.push(`WAL remains in ${walDir}`);
  if (data.options.tls) notes.push("The server has its own copy of the TLS certificate, which pgraft no longer renews");
  return notes;
}
