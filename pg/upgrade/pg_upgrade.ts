/**
 * Runs `pg_upgrade --link`, for the rehearsal or for the real upgrade. The program has no machine-readable output, so
 * its warnings and the names of its report files are parsed from the text.
 *
 * The rehearsal is a trial run on a copy of the catalogs, made while the old server still serves clients.
 *
 * @module
 */
import { messageOf, present, quoteShellWord, readTextFileIfExists } from "../../base/mod.ts";
import { type Binaries, type Connections, type DataDir, LOGIN_TRIGGER_MAJOR } from "../instance/mod.ts";
import type { DatabaseInventory } from "./catalog.ts";
import type { UpgradeDirectories } from "./directories.ts";
import { checkOwners, type StoppedDatabase } from "./owners.ts";
import {
  asFlags,
  ISOLATED_SETTINGS,
  MAX_SHOWN_LINES,
  pathSettings,
  runUpgradeProgram,
  SCRATCH_SETTINGS,
} from "./programs.ts";
import { runInThread } from "./threads.ts";

const MAX_JOBS = 8;
/** Captures the text after a check whose result is "warning". */
const WARNING = / warning\n([^]*?)(?=^Checking|^Creating|^If pg_upgrade)/gm;
/** The last sentence of a warning, if it points to a report file. */
const FILE_REFERENCE = /\n[^\n]* file:\s+\S+$/;
const REPORT_HEADING = "Excerpt from that file:";

/** Retains the WAL that the old server writes during pg_upgrade, because verify.ts reads it afterwards. */
const KEEPS_WAL = "wal_keep_size=1TB";
/** The first version that has `archive_library`. */
const ARCHIVE_LIBRARY_MAJOR = 15;

/** What each step of an upgrade works with. The old version's programs are `data.options.binaries`. */
export interface UpgradeContext {
  readonly data: DataDir;
  readonly connections: Connections;
  readonly directories: UpgradeDirectories;
  readonly newBinaries: Binaries;
  /** The roles whose code pg_upgrade may run as a superuser. */
  readonly trustedOwners: readonly string[];
  readonly signal: AbortSignal;
}

/**
 * Upgrades the rehearsal's copy or the real data directory into the new directory, and returns pg_upgrade's output.
 *
 * @throws {Error} If an untrusted role's code could run, pg_upgrade fails, or a linked relation was modified while it ran.
 */
export async function runPgUpgrade(
  context: UpgradeContext,
  mode: "rehearsal" | "real",
  relationNames: DatabaseInventory["relations"],
): Promise<string> {
  const { data, directories, newBinaries, trustedOwners, signal } = context;
  const { binaries } = data.options;
  const { newDir, staging } = directories;
  const oldDir = mode === "rehearsal" ? directories.rehearsalDir : data.path;
  const modeSettings = mode === "rehearsal" ? SCRATCH_SETTINGS : realServerSettings(binaries);
  const settings = [...modeSettings, ...pathSettings(oldDir), KEEPS_WAL];
  const oldServer = { binaries, dataDir: oldDir, settings, signal };
  const args = upgradeArguments(context, mode, oldServer);

  const { checkpointLsn } = present(await data.control(oldDir), "the old pg_control");
  await checkOwners(oldServer, trustedOwners);

  let output: string;
  try {
    output = await runUpgradeProgram(data, {
      binaries: newBinaries,
      name: "pg_upgrade",
      args,
      directory: staging,
      signal,
    });
  } catch (cause) {
    const message = messageOf(cause);
    const report = await readReport(message, newBinaries);
    throw new Error(report === null ? message : [message, REPORT_HEADING, ...report].join("\n"), { cause });
  }

  // Standbys do not run pg_upgrade. They hard-link their own relation files as of the shutdown checkpoint, so they
  // would miss any change that the old server has made since.
  const changedPath = await runInThread("findChangedRelation", { oldDir, newDir, fromLsn: checkpointLsn });
  if (changedPath === null) return output;
  const [, relation = `The relation in ${changedPath}`] =
    new RegExp(`^${RegExp.escape(changedPath)} (.+)`, "m").exec(relationNames) ?? [];
  throw new Error(
    `${relation} was changed during pg_upgrade, so the standbys would differ from the primary. ` +
      "Remove the library that modifies the relation from shared_preload_libraries during the upgrade",
  );
}

function upgradeArguments(
  { data, directories, newBinaries }: UpgradeContext,
  mode: "rehearsal" | "real",
  { binaries: oldBinaries, dataDir: oldDir, settings: oldSettings }: StoppedDatabase,
): string[] {
  const { newDir } = directories;
  const { listen, superuser } = data.options;
  // The port only names a Unix socket, which must differ from that of the node's own server.
  const port = listen.port === 1 ? 2 : 1;

  const args = ["--link"];
  // Keep the report files that warnings refer to.
  if (mode === "rehearsal") args.push("--retain");
  args.push(
    // `markLinked()` syncs the result of a real run.
    "--no-sync",
    `--old-bindir=${oldBinaries.dir}`,
    `--new-bindir=${newBinaries.dir}`,
    `--old-datadir=${oldDir}`,
    `--new-datadir=${newDir}`,
    `--old-port=${port}`,
    `--new-port=${port}`,
    `--old-options=${serverOptions(oldBinaries, oldSettings)}`,
    `--new-options=${serverOptions(newBinaries, [...SCRATCH_SETTINGS, ...pathSettings(newDir)])}`,
    `--socketdir=${data.socketDir}`,
    `--username=${superuser}`,
    `--jobs=${Math.min(navigator.hardwareConcurrency, MAX_JOBS)}`,
  );
  return args;
}

/** The old server's settings in a real run. Without an archive command, it retains WAL and waits for no archiver. */
function realServerSettings({ major }: Binaries): string[] {
  const settings = [...ISOLATED_SETTINGS, "archive_command="];
  if (major >= ARCHIVE_LIBRARY_MAJOR) settings.push("archive_library=");
  return settings;
}

/** Formats `--old-options` or `--new-options`, which pg_upgrade passes through a shell. */
function serverOptions({ major }: Binaries, settings: readonly string[]): string {
  const flags = asFlags(settings);
  // A login trigger would fire on pg_upgrade's connections, and could modify a linked relation.
  if (major >= LOGIN_TRIGGER_MAJOR) flags.push("-c", "event_triggers=off");
  return flags.map(quoteShellWord).join(" ");
}

/** Returns each warning in pg_upgrade's output as one line, with the content of the report that it refers to. */
export async function readUpgradeWarnings(output: string, newBinaries: Binaries): Promise<string[]> {
  const warnings: string[] = [];
  for (const [, text = ""] of output.matchAll(WARNING)) {
    let warning =
      `pg_upgrade reported a warning. Check or REINDEX the affected objects after the upgrade: ${text.trim()}`;
    const report = await readReport(warning, newBinaries);
    if (report !== null) {
      // The report replaces the sentence that names its file. Without such a sentence, it follows under a heading.
      const intro = FILE_REFERENCE.test(warning) ? warning.replace(FILE_REFERENCE, "") : `${warning} ${REPORT_HEADING}`;
      warning = [intro, ...report].join(" ");
    }
    warnings.push(warning.replaceAll(/\s+/g, " "));
  }
  return warnings;
}

/**
 * Returns the relevant lines of the file that pg_upgrade's output refers to; null if there is none. They must be quoted
 * now, because the file is removed with the staging directory.
 */
async function readReport(output: string, { version, major }: Binaries): Promise<string[] | null> {
  const [file, extension] = /\/\S+\.(txt|log)/.exec(output) ?? [];
  const text = file ? await readTextFileIfExists(file) : null;
  if (text === null) return null;

  const lines = text.split("\n");
  // A .txt file lists the objects that failed a check. A .log file is a program's output, of which only errors matter.
  if (extension === "txt") return lines.filter((line) => line !== "").slice(0, MAX_SHOWN_LINES);
  const errors = lines.filter((line) => /ERROR|FATAL|error:/.test(line));
  return [
    ...errors.slice(0, MAX_SHOWN_LINES),
    `If ${version} is not the latest minor release of PostgreSQL ${major}, install the latest. ` +
    "An earlier release may not support data written by a recent release of the old major version",
  ];
}
