/**
 * Tests the new version in the staging directory while the old server keeps running. Every node starts it with its own
 * configuration. The primary also runs pg_upgrade on a copy of the catalogs, which finds incompatibilities and
 * estimates the downtime.
 *
 * @module
 */
import { join } from "node:path";
import { chunksOf, messageOf, present, quoteLiteral, Scope } from "../../base/mod.ts";
import { SLOT_SYNC_MAJOR, type UpgradeRequest } from "../cluster/mod.ts";
import {
  ACTIVE_HBA_FILE,
  type Binaries,
  checkHbaRules,
  CLOCK,
  markFinished,
  receiveBackup,
  sendBackup,
} from "../instance/mod.ts";
import { type DatabaseInventory, LOGICAL_SLOTS, queryCatalog } from "./catalog.ts";
import { readUpgradeWarnings, runPgUpgrade, type UpgradeContext } from "./pg_upgrade.ts";
import { asFlags, pathSettings, runUpgradeProgram, SCRATCH_SETTINGS } from "./programs.ts";

const MIB = 1024 * 1024;
/** Limits how long creating a slot waits for prepared transactions, which pg_upgrade then rejects. */
const SLOT_WAIT_MS = 1000;

/** The first version whose initdb enables data checksums by default. */
const DEFAULT_CHECKSUMS_MAJOR = 18;

/** The old cluster's locale. Each column is named after its option of initdb. */
const LOCALE = `
select pg_catalog.pg_encoding_to_char(encoding) as encoding, datcollate as "lc-collate", datctype as "lc-ctype"
from pg_catalog.pg_database where datname = 'template0'`;

/** Creates the empty new data directory, with the old one's locale, WAL segment size, checksums and configuration. */
export async function initializeNewDirectory(context: UpgradeContext, request: UpgradeRequest): Promise<void> {
  const { data, connections, directories, newBinaries, signal } = context;
  const { segmentBytes, hasChecksums } = present(await data.control(), "the pg_control of a running server");
  const [locale = {}] = await queryCatalog<Record<string, string>>(connections, LOCALE);

  const args = [
    `--pgdata=${directories.newDir}`,
    `--username=${data.options.superuser}`,
    ...Object.entries(locale).map(([name, value]) => `--${name}=${value}`),
    `--wal-segsize=${segmentBytes / MIB}`,
    "--no-sync",
  ];
  if (hasChecksums) args.push("--data-checksums");
  else if (newBinaries.major >= DEFAULT_CHECKSUMS_MAJOR) args.push("--no-data-checksums");

  await runUpgradeProgram(data, {
    binaries: newBinaries,
    name: "initdb",
    args,
    directory: directories.staging,
    signal,
  });
  await data.walDisk.place(directories.newDir);
  await directories.copyConfiguration(request);
}

/**
 * Starts the new version with this node's settings, and checks that it has every library and extension. Returns the
 * default values of its settings.
 */
export async function tryNewVersion(
  context: UpgradeContext,
  inventory: DatabaseInventory,
): Promise<Map<string, string>> {
  const { directories, newBinaries } = context;
  const defaultsFile = join(directories.staging, "settings");
  const statements = [
    ...Array.from(inventory.libraries, (name) => `load ${quoteLiteral(name)}`),
    ...Array.from(inventory.extensions, requireExtensionSql),
    `copy (select name, coalesce(boot_val, '') from pg_settings) to ${quoteLiteral(defaultsFile)}`,
  ];
  // Single-user mode normally continues after an error. Make it exit, and log only the error message.
  const settings = ["exit_on_error=on", "log_min_error_statement=panic", "log_line_prefix=", "log_min_messages=error"];
  try {
    await runInStaging(context, { binaries: newBinaries, dataDir: directories.newDir, settings, statements });
  } catch (cause) {
    throw new Error(
      `${messageOf(cause)}\nInstall the missing library or extension for PostgreSQL ${newBinaries.major}, or ` +
        "remove the rejected setting or extension with pgraft ctl config set --unset, ALTER ROLE or DROP EXTENSION",
      { cause },
    );
  }

  return parseDefaults(await Deno.readTextFile(defaultsFile));
}

/** Parses the output of COPY: one setting per line, with a tab between its name and its default. */
function parseDefaults(text: string): Map<string, string> {
  const defaults = new Map<string, string>();
  for (const line of text.split("\n")) {
    const [name = "", value = ""] = line.split("\t");
    defaults.set(name, value);
  }
  return defaults;
}

/** A statement that fails unless the extension is available. In single-user mode it must fit on one line. */
function requireExtensionSql(extension: string): string {
  const name = quoteLiteral(extension);
  const block = `begin if not exists (select from pg_available_extensions where name = ${name}) ` +
    `then raise 'The extension % is not installed', ${name}; end if; end`;
  return `do ${quoteLiteral(block)}`;
}

/**
 * Checks that the new version accepts the pg_hba rules. Its build may lack a method such as PAM or LDAP, or its
 * directory an `@file`, and then no client could log in.
 */
export async function tryHbaRules({ data, directories, newBinaries }: UpgradeContext): Promise<void> {
  const { newDir } = directories;
  const text = await Deno.readTextFile(data.file(ACTIVE_HBA_FILE));
  // Make @file references relative, so that they resolve in the new directory. Lines are numbered before blank lines
  // and comments are dropped, so that the numbers match the file.
  const rules = text.replaceAll(`@${data.path}/`, "@")
    .split("\n")
    .map((rule, index) => ({ name: `line ${index + 1}`, rule }))
    .filter(({ rule }) => /^\s*\w/.test(rule));
  const [fault] = await checkHbaRules(
    { binaries: newBinaries, runDir: data.runDir, templateDir: newDir },
    rules,
    newDir,
  );
  if (!fault) return;

  const rule = fault.name ?? "a line";
  throw new Error(
    `PostgreSQL ${newBinaries.major} rejects ${rule} of pgraft_hba.conf (${fault.why}). ` +
      "Change the rule with pgraft ctl config edit, or install a build that supports the authentication method. " +
      "If the rule uses @ to include a file from the data directory, the upgrade copies it only if it is named *.conf",
  );
}

/** Clones the running server into the rehearsal's directory, with sparse files in place of user relations. */
async function copyCatalogs(
  { data, connections, directories, signal }: UpgradeContext,
  { relations }: DatabaseInventory,
): Promise<void> {
  await using senders = new Scope();
  await receiveBackup(data, {
    target: directories.rehearsalDir,
    seed: null,
    sourceName: "this node",
    systemId: null,
    signal,
    openBackup: (requests, attempt) => {
      const { frames, ended } = sendBackup(data, connections, {
        openRequests: (sending) => chunksOf({ body: requests }, sending),
        sparseRelations: relations,
      });
      senders.spawn(() => ended);
      return chunksOf({ body: frames }, attempt);
    },
  });
  await markFinished(directories.rehearsalDir);
}

/**
 * Runs pg_upgrade on a base backup that has the real catalogs, and sparse files in place of user relations. This uses
 * up the new directory, which is removed afterwards.
 */
export async function rehearse(
  context: UpgradeContext,
  inventory: DatabaseInventory,
): Promise<{ rehearsalMs: number; warnings: string[] }> {
  const { data, directories, newBinaries } = context;
  const { rehearsalDir } = directories;
  await copyCatalogs(context, inventory);

  // Recover the backup and shut it down cleanly, as pg_upgrade requires.
  await runInStaging(context, {
    binaries: data.options.binaries,
    dataDir: rehearsalDir,
    // WAL may refer to pages of user relations, which are all zeros in this backup.
    settings: ["ignore_invalid_pages=on", "fsync=off", `lock_timeout=${SLOT_WAIT_MS}`],
    statements: await recreateSlotsSql(context),
  });

  const startMs = CLOCK.nowMs();
  const output = await runPgUpgrade(context, "rehearsal", inventory.relations);
  const rehearsalMs = Math.round(CLOCK.nowMs() - startMs);

  const warnings = await readUpgradeWarnings(output, newBinaries);
  await directories.removeStagedData();
  return { rehearsalMs, warnings };
}

/** Statements that recreate the logical slots, which a backup omits, so that pg_upgrade checks them too. */
async function recreateSlotsSql({ data, connections }: UpgradeContext): Promise<string[]> {
  // pg_upgrade ignores the slots of older versions.
  if (data.options.binaries.major < SLOT_SYNC_MAJOR) return [];
  const slots = await queryCatalog<{ name: string; plugin: string }>(connections, LOGICAL_SLOTS);
  return slots.map(({ name, plugin }) =>
    `select pg_catalog.pg_create_logical_replication_slot(${quoteLiteral(name)}, ${quoteLiteral(plugin)})`
  );
}

interface StagedRun {
  readonly binaries: Binaries;
  readonly dataDir: string;
  readonly settings: readonly string[];
  readonly statements: readonly string[];
}

/** Runs statements in single-user mode, which starts no background worker that could contact other servers. */
async function runInStaging({ data, directories, signal }: UpgradeContext, run: StagedRun): Promise<void> {
  const flags = asFlags([...SCRATCH_SETTINGS, ...pathSettings(run.dataDir), ...run.settings]);
  await runUpgradeProgram(data, {
    binaries: run.binaries,
    name: "postgres",
    args: ["--single", "-D", run.dataDir, ...flags, "postgres"],
    stdin: `${run.statements.join("\n")}\n`,
    directory: directories.staging,
    signal,
  });
}
