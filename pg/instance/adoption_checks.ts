/** The last check before pgraft takes a stopped database over. */
import { join } from "node:path";
import { currentUserAndGroup, pathExists, readTextFileIfExists } from "../../base/mod.ts";
import { showSetting } from "./config/checks.ts";
import { dataDirParentProblem, inspectDataDir, type InstanceOptions, type PresentData } from "./host/data_dir.ts";
import { OWNED_FILE_MARK } from "./config/hba.ts";
import { lastLines, postgresPidsIn } from "./host/processes.ts";

/** Settings that stop recovery before the end of WAL. */
const TARGETS = ["", "_lsn", "_name", "_time", "_xid"].map((kind) => `recovery_target${kind}`);

/**
 * Says why a data directory can't be adopted, one sentence each; null if it is empty. Changes and starts nothing.
 *
 * @param how `keepsSettings` is false if the caller is about to replace the directory's configuration files.
 */
export async function listAdoptionProblems(
  options: InstanceOptions,
  { resumes = false, keepsSettings = true }: { readonly resumes?: boolean; readonly keepsSettings?: boolean } = {},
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
  ].filter((each) => each !== null);
  // Another user's files cannot be read as PostgreSQL would.
  return problems.length > 0 || !keepsSettings ? problems : await settingProblems(options, dataDir);
}

async function ownerProblem(dataDir: string): Promise<string | null> {
  const { uid, mode } = await Deno.stat(dataDir);
  if (uid !== Deno.uid()) {
    return `"${dataDir}" belongs to user ${uid}, and PostgreSQL would run as ${currentUserAndGroup().user}: set os_user in [postgresql], or chown -R the directory`;
  }
  return (mode ?? 0) & 0o027 ? `"${dataDir}" can be entered by others: chmod 0700 it` : null;
}

function runningProblem(dataDir: string): string | null {
  const [pid] = postgresPidsIn(dataDir);
  return pid
    ? `PostgreSQL runs in "${dataDir}" (process ${pid}): stop it in order, with pg_ctl stop -m fast or its service, and see to it that nothing starts it again`
    : null;
}

/** Whether pgraft managed the directory before, in which case it wrote standby.signal. */
export async function wasManaged(dataDir: string): Promise<boolean> {
  const hba = await readTextFileIfExists(join(dataDir, "pg_hba.conf"));
  return hba?.startsWith(OWNED_FILE_MARK) ?? false;
}

async function stateProblem(dataDir: string, { controlState }: PresentData, resumes: boolean): Promise<string | null> {
  const signals = ["backup_label", "recovery.signal"];
  if (!await wasManaged(dataDir)) signals.push("standby.signal");
  for (const name of signals) {
    if (await pathExists(join(dataDir, name))) {
      return `"${dataDir}" has a ${name}, so it is a standby or a backup that never ran: start it, promote it, and stop it in order`;
    }
  }
  if (controlState === "shut down in recovery") {
    return `"${dataDir}" is a standby's: adopt its primary's, or promote it and stop it in order`;
  }
  if (controlState === "shut down" || resumes) return null;
  return `PostgreSQL was not stopped in order in "${dataDir}" (it was left "${controlState}"): start it, and stop it with pg_ctl stop -m fast`;
}

/** Debian's clusters have no postgresql.conf in the data directory. */
async function settingProblems(options: InstanceOptions, dataDir: string): Promise<string[]> {
  if (!await pathExists(join(dataDir, "postgresql.conf"))) return [];
  const { code, stdout, stderr } = await showSetting(options.binaries, dataDir, "data_directory");
  if (code !== 0) return [`"${dataDir}/postgresql.conf" cannot be read: ${lastLines(stderr)}. Correct the file`];
  const redirected = stdout.trim();
  if (redirected !== dataDir && redirected !== options.dataDir) {
    return [
      `"${dataDir}/postgresql.conf" leads to another data_directory, "${redirected}": take that line out, or adopt the other one`,
    ];
  }
  const values = await Promise.all(TARGETS.map((name) => showSetting(options.binaries, dataDir, name)));
  return TARGETS.filter((_, at) => values[at]?.stdout.trim()).map((name) =>
    `${name} is set in its postgresql.conf, so that recovery would end before all of the log: take it out`
  );
}
