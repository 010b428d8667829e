import { basename, dirname, join } from "node:path";
import {
  currentUserAndGroup,
  listNames,
  messageOf,
  pathExists,
  readTextFileIfExists,
  systemClock,
} from "../../base/mod.ts";
import { locationsOf } from "./disk.ts";
import { InstanceError } from "./errors.ts";
import { OWNED_FILE_MARK } from "./hba.ts";
import { inspectDataDir } from "./inspect.ts";
import { dataDirParentProblem } from "./instance_context.ts";
import { lastLines, pidsIn, runCommand } from "./processes.ts";
import { fixedSettings } from "./settings.ts";
import type { AdoptionSurvey, InstanceOptions, PresentData } from "./types.ts";

const SHOW_TIMEOUT_MS = 10_000;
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

/** The input of the read-only survey. */
interface Site {
  readonly options: InstanceOptions;
  readonly dataDir: string;
  readonly resumes: boolean;
}

/**
 * Checks whether the data directory can be adopted, and what that would change. Changes and starts nothing.
 *
 * @param options The instance as it would be.
 * @param how Whether an earlier adoption is resumed, in which case an unclean stop was pgraft's own.
 */
export async function surveyAdoption(
  options: InstanceOptions,
  how: { readonly resumes: boolean } = { resumes: false },
): Promise<AdoptionSurvey> {
  const dataDir = await pathExists(options.dataDir)
    ? await Deno.realPath(options.dataDir)
    : options.dataDir;
  const site: Site = { options, dataDir, ...how };
  const data = await inspectDataDir(site);
  switch (data.kind) {
    case "empty":
      return { kind: "empty" };
    case "unusable":
      return { kind: "present", problems: [data.reason], changes: [] };
    case "present":
      return await surveyData(site, data);
  }
}

async function surveyData(
  site: Site,
  data: PresentData,
): Promise<AdoptionSurvey> {
  const problems = [
    ...await ownerProblems(site),
    ...[dataDirParentProblem(site.dataDir)].filter((each) => each !== null),
    ...runningProblems(site),
    ...await stateProblems(site, data),
  ];
  // Another user's files cannot be read as PostgreSQL would.
  if (problems.length > 0) return { kind: "present", problems, changes: [] };
  try {
    const former = await formerSettings(site);
    return {
      kind: "present",
      problems: targetProblems(former),
      changes: await changesOf(site, data, former),
    };
  } catch (error) {
    return { kind: "present", problems: [messageOf(error)], changes: [] };
  }
}

async function ownerProblems(
  { dataDir }: Site,
): Promise<string[]> {
  const { uid, mode } = await Deno.stat(dataDir);
  if (uid !== Deno.uid()) {
    return [
      `"${dataDir}" belongs to user ${uid}, and PostgreSQL would run as ${currentUserAndGroup().user}: set os_user in [postgresql], or chown -R the directory`,
    ];
  }
  if (((mode ?? 0) & 0o027) === 0) return [];
  return [`"${dataDir}" can be entered by others: chmod 0700 it`];
}

function runningProblems({ dataDir }: Site): string[] {
  const [first] = pidsIn(dataDir);
  if (first === undefined) return [];
  return [
    `PostgreSQL runs in "${dataDir}" (process ${first}): stop it in order, with pg_ctl stop -m fast or its service, ` +
    "and see to it that nothing starts it again",
  ];
}

/** Whether pgraft managed the directory before, in which case it wrote standby.signal. */
export async function wasManaged(dataDir: string): Promise<boolean> {
  const hba = await readTextFileIfExists(join(dataDir, "pg_hba.conf"));
  return hba?.startsWith(OWNED_FILE_MARK) ?? false;
}

async function stateProblems(
  { dataDir, resumes }: Site,
  { controlState }: PresentData,
): Promise<string[]> {
  const signals = ["backup_label", "recovery.signal"];
  if (!await wasManaged(dataDir)) signals.push("standby.signal");
  for (const name of signals) {
    if (!await pathExists(join(dataDir, name))) continue;
    return [
      `"${dataDir}" has a ${name}, so it is a standby or a backup that never ran: start it, promote it, and stop it in order`,
    ];
  }
  const isKilled = controlState !== "shut down in recovery";
  if (controlState === "shut down" || (resumes && isKilled)) return [];
  return [
    controlState === "shut down in recovery"
      ? `"${dataDir}" is a standby's: adopt its primary's, or promote it and stop it in order`
      : `PostgreSQL was not stopped in order in "${dataDir}" (it was left "${controlState}"): start it, and stop it with pg_ctl stop -m fast`,
  ];
}

/** The current settings; null without a postgresql.conf, as in Debian's clusters. */
async function formerSettings(
  site: Site,
): Promise<ReadonlyMap<string, string> | null> {
  const { dataDir, options } = site;
  if (!await pathExists(join(dataDir, "postgresql.conf"))) return null;
  const redirected = await show(site, "data_directory");
  if (redirected !== dataDir && redirected !== options.dataDir) {
    throw new Error(
      `"${dataDir}/postgresql.conf" leads to another data_directory, "${redirected}": take that line out, or adopt the other one`,
    );
  }
  const names = [
    ...settingsOf(options).keys(),
    ...TARGETS,
    ...REPLACED,
    "listen_addresses",
    "port",
    "archive_mode",
  ];
  const settings = new Map<string, string>();
  for (const name of names) settings.set(name, await show(site, name));
  return settings;
}

/** Reads a setting with `postgres -C`, which starts no server. */
async function show(
  { options, dataDir }: Site,
  name: string,
): Promise<string> {
  const result = await runCommand(
    join(options.binaries.dir, "postgres"),
    ["-C", name, "-D", dataDir],
    {
      clock: options.clock ?? systemClock(),
      timeoutMs: SHOW_TIMEOUT_MS,
    },
  );
  if (result.code === 0) return result.stdout.trim();
  throw new InstanceError(
    "bad_setting",
    `"${dataDir}/postgresql.conf" cannot be read: ${
      lastLines(result.stderr)
    }. Correct the file`,
  );
}

/** Existing higher limits are kept, so none is raised here. */
function settingsOf(
  { parameters, binaries: { major } }: InstanceOptions,
): Map<string, string> {
  return fixedSettings({ parameters, least: new Map(), major });
}

function targetProblems(
  former: ReadonlyMap<string, string> | null,
): string[] {
  return TARGETS.filter((name) => (former?.get(name) ?? "") !== "").map(
    (name) =>
      `${name} is set in its postgresql.conf, so that recovery would end before all of the log: take it out`,
  );
}

async function changesOf(
  site: Site,
  data: PresentData,
  former: ReadonlyMap<string, string> | null,
): Promise<string[]> {
  const { dataDir, options } = site;
  const { host, port } = options.listen;
  return [
    `Database ${data.systemId} becomes the first primary of cluster ${options.clusterName}, on a new timeline after ${data.timeline}; members without data clone it`,
    ...await fileChanges(site, former !== null),
    ...settingChanges(options, former),
    `PostgreSQL listens at ${host}:${port}${
      former === null
        ? ""
        : ` (so far ${former.get("listen_addresses")}:${former.get("port")})`
    } and on a socket in ${options.runDir}; nothing but pgraft may start it, so disable its service`,
    `The role ${options.replicationUser} is made, or may log in no more; ${options.superuser} must be a superuser that may log in`,
    ...await slotNotes(dataDir),
    ...await tablespaceNotes(dataDir),
    ...data.hasChecksums ? [] : [
      "It has no data checksums, so damage on disk goes unnoticed: pg_checksums --enable, while it is stopped, adds them",
    ],
    ...former?.get("archive_mode") === "on"
      ? [
        "archive_command stays, and goes to every member, each of which archives while it is primary",
      ]
      : [],
  ];
}

async function fileChanges(
  { dataDir, options }: Site,
  hasConfiguration: boolean,
): Promise<string[]> {
  const rules = await ruleLines(join(dataDir, "pg_hba.conf"));
  return [
    hasConfiguration
      ? "postgresql.conf stays and gets an include line at its end; it is kept as postgresql.conf.before-pgraft"
      : `There is no postgresql.conf in ${basename(dirname(dataDir))}/${
        basename(dataDir)
      }: what stands elsewhere, such as in /etc/postgresql, does not count; put what you need into [postgresql.parameters]`,
    "postgresql.auto.conf gets pgraft's settings at its end, pg_hba.conf and pg_ident.conf are replaced; each is kept as *.before-pgraft",
    ...rules.length === 0 ? [] : [
      `These rules of pg_hba.conf count no more (${options.hbaRules.length} stand in [postgresql.hba]): ${
        rules.map(withoutSecrets).join(" | ")
      }`,
    ],
  ];
}

/** The options of LDAP and RADIUS may hold a password. */
function withoutSecrets(rule: string): string {
  return rule.replace(/((?:ldapbindpasswd|radiussecrets)"?=).*/i, "$1...");
}

async function ruleLines(path: string): Promise<string[]> {
  const text = await readTextFileIfExists(path) ?? "";
  if (text.startsWith(OWNED_FILE_MARK)) return [];
  return text.split("\n").map((line) => line.trim().replaceAll(/\s+/g, " "))
    .filter((line) => line !== "" && !line.startsWith("#"));
}

function settingChanges(
  options: InstanceOptions,
  former: ReadonlyMap<string, string> | null,
): string[] {
  if (former === null) return [];
  const set = [...settingsOf(options)].flatMap(([name, value]) => {
    const before = former.get(name);
    return before === undefined || before === value
      ? []
      : [`${name} becomes ${value} (so far ${before})`];
  });
  const replaced = REPLACED.filter((name) => {
    const before = former.get(name) ?? "";
    return !["", "on", "off"].includes(before);
  }).map((name) =>
    `${name} is pgraft's own from now on (so far ${former.get(name)})`
  );
  return [...set, ...replaced];
}

async function slotNotes(dataDir: string): Promise<string[]> {
  const slots = await listNames(join(dataDir, "pg_replslot"));
  const others = slots.filter((name) => !name.startsWith("pgraft_"));
  if (others.length === 0) return [];
  return [
    `The slots ${
      others.join(", ")
    } stay here and are not copied; drop those that nobody reads, since they hold log`,
  ];
}

async function tablespaceNotes(dataDir: string): Promise<string[]> {
  const locations = await locationsOf(dataDir);
  if (locations.length === 0) return [];
  return [
    `The tablespaces in ${
      locations.join(", ")
    } stay; every other member gets them in the same directories, which must be there, or be possible to make for PostgreSQL's user, and have room; where one holds something already, in a directory of its own within`,
  ];
}
