/**
 * The preflight checks before pgraft adopts an existing data directory. It must belong to this OS user, come from a
 * primary that was shut down cleanly, and have no setting that would redirect or cut short a later recovery.
 *
 * @module
 */
import { join } from "node:path";
import { currentUserAndGroup, pathExists, readTextFileIfExists } from "../../base/mod.ts";
import { showSetting } from "./config/parameter_checks.ts";
import { OWNED_FILE_MARK } from "./config/hba.ts";
import { lastLines } from "./host/command_errors.ts";
import { dataDirParentProblem, RECOVERY_TARGET_SETTINGS } from "./host/data_dir.ts";
import { inspectDataDir, type PresentData } from "./host/data_state.ts";
import type { InstanceOptions } from "./host/options.ts";
import { postgresPidsIn } from "./host/processes.ts";

/** The permissions that PostgreSQL forbids on a data directory: write for the group, and any for others. */
const FORBIDDEN_MODE_BITS = 0o027;

interface AdoptionOptions {
  /** Whether this resumes an interrupted adoption, which may have left the database without a clean shutdown. */
  readonly resumes?: boolean;
  /** False if the caller is about to replace the directory's configuration files. */
  readonly keepsSettings?: boolean;
}

/** Lists what blocks the adoption, one sentence each; null if the directory is empty. It modifies nothing. */
export async function listAdoptionProblems(
  options: InstanceOptions,
  { resumes = false, keepsSettings = true }: AdoptionOptions = {},
): Promise<string[] | null> {
  const dataDir = await pathExists(options.dataDir) ? await Deno.realPath(options.dataDir) : options.dataDir;
  const data = await inspectDataDir(dataDir, options.binaries);
  if (data.kind === "empty") return null;
  if (data.kind === "unusable") return [data.reason];

  const problems = [
    await ownerProblem(dataDir),
    dataDirParentProblem(dataDir),
    runningProblem(dataDir),
    await stateProblem(dataDir, data, resumes),
  ].filter((problem) => problem !== null);

  // Reading the settings requires the correct owner and permissions.
  if (problems.length > 0 || !keepsSettings) return problems;
  return await settingProblems(options, dataDir);
}

/** Checks the owner and the permissions, without which PostgreSQL refuses to start. */
async function ownerProblem(dataDir: string): Promise<string | null> {
  const { uid, mode } = await Deno.stat(dataDir);
  if (uid !== Deno.uid()) {
    return `"${dataDir}" is owned by user ${uid}, but PostgreSQL would run as ${currentUserAndGroup().user}. Set ` +
      "os_user in [postgresql], or change the owner with chown -R";
  }
  const isExposed = mode !== null && (mode & FORBIDDEN_MODE_BITS) !== 0;
  return isExposed ? `"${dataDir}" is accessible to other users. Run chmod 0700 on the directory` : null;
}

function runningProblem(dataDir: string): string | null {
  const [pid] = postgresPidsIn(dataDir);
  if (pid === undefined) return null;
  return `PostgreSQL is running in "${dataDir}" (process ${pid}). Shut it down cleanly with pg_ctl stop -m fast or ` +
    "its service manager, and disable automatic restarts";
}

/** Whether pgraft managed the directory before, in which case it wrote standby.signal. */
export async function wasManaged(dataDir: string): Promise<boolean> {
  const hba = await readTextFileIfExists(join(dataDir, "pg_hba.conf"));
  return hba?.startsWith(OWNED_FILE_MARK) ?? false;
}

/** Checks that the directory is that of a cleanly stopped primary, and not a standby or an unrestored backup. */
async function stateProblem(dataDir: string, { controlState }: PresentData, resumes: boolean): Promise<string | null> {
  const signals = ["backup_label", "recovery.signal"];
  if (!await wasManaged(dataDir)) signals.push("standby.signal");
  for (const name of signals) {
    if (await pathExists(join(dataDir, name))) {
      return `"${dataDir}" contains ${name}, so it is a standby or an unrecovered backup. Start the server, promote ` +
        "it, and shut it down cleanly";
    }
  }
  if (controlState === "shut down in recovery") {
    return `"${dataDir}" is the data directory of a standby. Adopt the primary, or promote the ` +
      "standby and shut it down cleanly";
  }
  // An interrupted adoption has passed this check before, and may itself have crashed in single-user mode.
  if (controlState === "shut down" || resumes) return null;
  return `PostgreSQL was not shut down cleanly in "${dataDir}" (cluster state "${controlState}"). Start it, ` +
    "then run pg_ctl stop -m fast";
}

/** Checks the directory's postgresql.conf. Debian keeps that file elsewhere, so it may be missing. */
async function settingProblems(options: InstanceOptions, dataDir: string): Promise<string[]> {
  if (!await pathExists(join(dataDir, "postgresql.conf"))) return [];
  const { code, stdout, stderr } = await showSetting(options.binaries, dataDir, "data_directory");
  if (code !== 0) return [`"${dataDir}/postgresql.conf" could not be read: ${lastLines(stderr)}. Correct the file`];

  // The setting may name this directory by its resolved path, or through a symlink as pgraft is configured to.
  const configuredDir = stdout.trim();
  if (configuredDir !== dataDir && configuredDir !== options.dataDir) {
    return [
      `"${dataDir}/postgresql.conf" sets data_directory to "${configuredDir}". Remove that ` +
      "line, or adopt that directory",
    ];
  }

  // The file has just been parsed successfully, so empty output is taken to mean that a setting is unset.
  const values = await Promise.all(
    RECOVERY_TARGET_SETTINGS.map((name) => showSetting(options.binaries, dataDir, name)),
  );
  const targets = RECOVERY_TARGET_SETTINGS.filter((_, index) => values[index]?.stdout.trim());
  return targets.map((name) =>
    `${name} is set in postgresql.conf, which would stop recovery before the end of WAL. Remove the parameter`
  );
}
