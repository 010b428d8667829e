import { basename, dirname, join } from "node:path";
import { currentUserAndGroup, listNames, messageOf, pathExists, readTextFileIfExists } from "../../base/mod.ts";
import { showSetting } from "./checks.ts";
import { dataDirParentProblem, inspectDataDir, type InstanceOptions, type PresentData } from "./data_dir.ts";
import { locationsOf } from "./disk.ts";
import { OWNED_FILE_MARK } from "./hba.ts";
import { lastLines, pidsIn } from "./processes.ts";
import { fixedSettings } from "./settings.ts";

/** Settings that stop recovery before the end of WAL. */
const TARGETS: readonly string[] = [
  "recovery_target",
  "recovery_target_lsn",
  "recovery_target_name",
  "recovery_target_time",
  "recovery_target_xid",
];
/** Settings that pgraft overrides at run time. */
const REPLACED: readonly string[] = [
  "synchronous_standby_names",
  "synchronous_commit",
  "restore_command",
  "hot_standby_feedback",
];
/** The result of an adoption check: obstacles and planned changes, one sentence each. */
type AdoptionSurvey =
  | { readonly kind: "empty" }
  | {
    readonly kind: "present";
    /** Any problem prevents the adoption. */
    readonly problems: readonly string[];
    readonly changes: readonly string[];
  };

/** Checks whether the data directory can be adopted, and what that would change. Changes and starts nothing. */
export async function surveyAdoption(
  options: InstanceOptions,
  { resumes = false }: { readonly resumes?: boolean } = {},
): Promise<AdoptionSurvey> {
  const dataDir = await pathExists(options.dataDir) ? await Deno.realPath(options.dataDir) : options.dataDir;
  const refused = (...problems: string[]): AdoptionSurvey => ({ kind: "present", problems, changes: [] });
  const data = await inspectDataDir(dataDir, options.binaries);
  if (data.kind === "empty") return data;
  if (data.kind === "unusable") return refused(data.reason);
  const problems = [
    await ownerProblem(dataDir),
    dataDirParentProblem(dataDir),
    runningProblem(dataDir),
    await stateProblem(dataDir, data, resumes),
  ].filter((each) => each !== null);
  // Another user's files cannot be read as PostgreSQL would.
  if (problems.length > 0) return refused(...problems);
  try {
    const former = await formerSettings(options, dataDir);
    return {
      kind: "present",
      problems: TARGETS.filter((name) => former?.get(name)).map((name) =>
        `${name} is set in its postgresql.conf, so that recovery would end before all of the log: take it out`
      ),
      changes: await changesOf(options, dataDir, data, former),
    };
  } catch (error) {
    return refused(messageOf(error));
  }
}

async function ownerProblem(dataDir: string): Promise<string | null> {
  const { uid, mode } = await Deno.stat(dataDir);
  if (uid !== Deno.uid()) {
    return `"${dataDir}" belongs to user ${uid}, and PostgreSQL would run as ${currentUserAndGroup().user}: set os_user in [postgresql], or chown -R the directory`;
  }
  return (mode ?? 0) & 0o027 ? `"${dataDir}" can be entered by others: chmod 0700 it` : null;
}

function runningProblem(dataDir: string): string | null {
  const [pid] = pidsIn(dataDir);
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

/** The current settings; null without a postgresql.conf, as in Debian's clusters. */
async function formerSettings(options: InstanceOptions, dataDir: string): Promise<Map<string, string> | null> {
  if (!await pathExists(join(dataDir, "postgresql.conf"))) return null;
  const show = async (name: string): Promise<string> => {
    const { code, stdout, stderr } = await showSetting(options.binaries, dataDir, name);
    if (code === 0) return stdout.trim();
    throw new Error(`"${dataDir}/postgresql.conf" cannot be read: ${lastLines(stderr)}. Correct the file`);
  };
  const redirected = await show("data_directory");
  if (redirected !== dataDir && redirected !== options.dataDir) {
    throw new Error(
      `"${dataDir}/postgresql.conf" leads to another data_directory, "${redirected}": take that line out, or adopt the other one`,
    );
  }
  const settings = new Map<string, string>();
  for (
    const name of [...settingsOf(options).keys(), ...TARGETS, ...REPLACED, "listen_addresses", "port", "archive_mode"]
  ) settings.set(name, await show(name));
  return settings;
}

/** Existing higher limits are kept, so none is raised here. */
function settingsOf({ parameters, binaries: { major } }: InstanceOptions): Map<string, string> {
  return fixedSettings({ parameters, least: new Map(), major });
}

async function changesOf(
  options: InstanceOptions,
  dataDir: string,
  data: PresentData,
  former: ReadonlyMap<string, string> | null,
): Promise<string[]> {
  const { host, port } = options.listen;
  const rules = await ruleLines(join(dataDir, "pg_hba.conf"));
  const slots = (await listNames(join(dataDir, "pg_replslot"))).filter((name) => !name.startsWith("pgraft_"));
  const locations = await locationsOf(dataDir);
  const before = (name: string): string => former?.get(name) ?? "";
  const formerAddress = former ? ` (so far ${before("listen_addresses")}:${before("port")})` : "";
  return [
    `Database ${data.systemId} becomes the first primary of cluster ${options.clusterName}, on a new timeline after ${data.timeline}; members without data clone it`,
    former
      ? "postgresql.conf stays and gets an include line at its end; it is kept as postgresql.conf.before-pgraft"
      : `There is no postgresql.conf in ${basename(dirname(dataDir))}/${basename(dataDir)}: what stands elsewhere, ` +
        "such as in /etc/postgresql, does not count; put what you need into [postgresql.parameters]",
    "postgresql.auto.conf gets pgraft's settings at its end, pg_hba.conf and pg_ident.conf are replaced; each is kept as *.before-pgraft",
    rules.length > 0 &&
    `These rules of pg_hba.conf count no more (${options.hbaRules.length} stand in [postgresql.hba]): ` +
      rules.map(withoutSecrets).join(" | "),
    ...[...settingsOf(options)].map(([name, value]) =>
      former !== null && before(name) !== value && `${name} becomes ${value} (so far ${before(name)})`
    ),
    ...REPLACED.map((name) =>
      !["", "on", "off"].includes(before(name)) && `${name} is pgraft's own from now on (so far ${before(name)})`
    ),
    `PostgreSQL listens at ${host}:${port}${formerAddress} and on a socket in ${options.runDir}; ` +
    "nothing but pgraft may start it, so disable its service",
    `The role ${options.replicationUser} is made, or may log in no more; ${options.superuser} must be a superuser that may log in`,
    slots.length > 0 &&
    `The slots ${slots.join(", ")} stay here and are not copied; drop those that nobody reads, since they hold log`,
    locations.length > 0 &&
    `The tablespaces in ${locations.join(", ")} stay; ` +
      "every other member gets them in the same directories, which must be there, " +
      "or be possible to make for PostgreSQL's user, and have room; " +
      "where one holds something already, in a directory of its own within",
    !data.hasChecksums &&
    "It has no data checksums, so damage on disk goes unnoticed: pg_checksums --enable, while it is stopped, adds them",
    before("archive_mode") === "on" &&
    "archive_command stays, and goes to every member, each of which archives while it is primary",
  ].filter((change) => change !== false);
}

/** The options of LDAP and RADIUS may contain a password. */
function withoutSecrets(rule: string): string {
  return rule.replace(/((?:ldapbindpasswd|radiussecrets)"?=).*/i, "$1...");
}

async function ruleLines(path: string): Promise<string[]> {
  const text = await readTextFileIfExists(path) ?? "";
  if (text.startsWith(OWNED_FILE_MARK)) return [];
  return text.split("\n").map((line) => line.trim().replaceAll(/\s+/g, " ")).filter((line) =>
    line !== "" && !line.startsWith("#")
  );
}
