import { join } from "node:path";
import {
  formatLsn,
  pathExists,
  quoteLiteral,
  removeIfThere,
  syncPath,
} from "../../base/mod.ts";
import { surveyAdoption, wasManaged } from "./adoption_survey.ts";
import type { ShutdownCheckpoint } from "./control_file.ts";
import { InstanceError, writeDurably } from "./errors.ts";
import { refuseBadRules } from "./hba_rules.ts";
import { inspectDataDir } from "./inspect.ts";
import type { InstanceContext } from "./instance_context.ts";
import { groupStatements, runSingle } from "./logins.ts";
import { removeStaleFiles } from "./postmaster.ts";
import { commandFailed, pidsIn } from "./processes.ts";
import {
  keepOriginal,
  userParametersFor,
  writeClosedFiles,
  writeStandbySignal,
} from "./render.ts";
import { fixedSettings } from "./settings.ts";
import { findNewestTimeline } from "./timelines.ts";

/** The limit on databases to check; each needs its own start. */
const MAX_LOOKED_AT = 20;
/** A checkpoint record, with the header of a page that it may cross. */
const MAX_CHECKPOINT_BYTES = 192;

const REPLACED_FILES: readonly string[] = [
  "postgresql.conf",
  "postgresql.auto.conf",
  "pg_hba.conf",
  "pg_ident.conf",
];

/** Backs up the files that pgraft changes, once. */
async function keepOriginalFiles(dataDir: string): Promise<void> {
  for (const name of REPLACED_FILES) await keepOriginal(join(dataDir, name));
}

/**
 * Takes over an existing data directory, so that every later start is a closed standby (R25). Overwritten files are
 * backed up. Safe to interrupt and repeat.
 */
export async function adoptDataDir(
  context: InstanceContext,
  { resumes }: { readonly resumes: boolean },
): Promise<void> {
  const { dataDir, options } = context;
  const survey = await surveyAdoption(options, { resumes });
  if (survey.kind === "empty") {
    throw new InstanceError(
      "foreign_data",
      `"${dataDir}" is empty, so there is nothing to adopt: correct data_dir in [postgresql]`,
    );
  }
  if (survey.problems.length > 0) {
    throw new InstanceError("foreign_data", survey.problems.join("; "));
  }
  await refuseBadRules(context, dataDir);
  await removeStaleFiles(context);
  // pgraft left this file in an interrupted adoption or a former cluster. Single-user mode refuses it.
  if (await wasManaged(dataDir)) {
    await removeIfThere(join(dataDir, "standby.signal"));
  }
  await keepOriginalFiles(dataDir);
  // Debian keeps this file elsewhere, and single-user mode needs one.
  const settings = join(dataDir, "postgresql.conf");
  if (!await pathExists(settings)) await writeDurably(settings, "");
  await makeGroup(context);
  await warnOfOpenSchemas(context);
  await writeClosedFiles(context, dataDir);
  await writeStandbySignal(dataDir);
  await syncPath(dataDir);
}

async function makeGroup(context: InstanceContext): Promise<void> {
  const { superuser, replicationUser } = context.options;
  const isSuper = await exists(
    context,
    `rolname = ${quoteLiteral(superuser)} and rolsuper and rolcanlogin`,
  );
  if (!isSuper) {
    throw new InstanceError(
      "bad_setting",
      `The database in "${context.dataDir}" has no superuser "${superuser}" that may log in: set superuser in [postgresql] to one that it has`,
    );
  }
  const isThere = await exists(
    context,
    `rolname = ${quoteLiteral(replicationUser)}`,
  );
  await single(context, [
    ...groupStatements(replicationUser, isThere),
    "CHECKPOINT",
  ]);
}

/**
 * Warns of databases where any role may create objects in `public`, the default for those created by PostgreSQL 14 or
 * older. With the default `search_path` a superuser may then run any user's code.
 */
async function warnOfOpenSchemas(context: InstanceContext): Promise<void> {
  const listed = await single(context, [
    "SELECT datname FROM pg_catalog.pg_database WHERE datallowconn AND NOT datistemplate ORDER BY oid",
  ]);
  const names = Array.from(
    listed.matchAll(/datname = "(.*)"\t/g),
    ([, name = ""]) => name,
  );
  for (const name of names.slice(0, MAX_LOOKED_AT)) {
    const said = await single(context, [
      "SELECT pg_catalog.has_schema_privilege('public', oid, 'CREATE') AS open FROM pg_catalog.pg_namespace WHERE nspname = 'public'",
    ], name);
    if (!/open = "t"/.test(said)) continue;
    context.options.log(
      "warning",
      `Everybody may create in the schema public of the database "${name}", and a superuser who is there may run it unawares: REVOKE CREATE ON SCHEMA public FROM PUBLIC`,
    );
  }
}

/** Single-user mode prints rows, each column with its name. */
async function exists(
  context: InstanceContext,
  condition: string,
): Promise<boolean> {
  const said = await single(context, [
    `SELECT pg_catalog.count(*) AS found FROM pg_catalog.pg_roles WHERE ${condition}`,
  ]);
  return /found = "1"/.test(said);
}

async function single(
  context: InstanceContext,
  statements: readonly string[],
  database = "postgres",
): Promise<string> {
  // Use pgraft's wal_level: a standby cannot replay WAL written with "minimal".
  const settings = fixedSettings(
    await userParametersFor(context, context.dataDir),
  );
  const result = await runSingle(
    context,
    context.dataDir,
    statements,
    settings,
    database,
  );
  if (result.code === 0 && !/\b(ERROR|FATAL|PANIC):/.test(result.stderr)) {
    return result.stdout;
  }
  throw commandFailed(
    `Preparing the database in "${context.dataDir}"`,
    { ...result, stdout: "" },
    "Fix the cause; pgraft will retry",
  );
}

async function whyNotAt(
  context: InstanceContext,
  end: ShutdownCheckpoint,
): Promise<string | null> {
  const { dataDir } = context;
  const [pid] = pidsIn(dataDir);
  if (pid !== undefined) return `process ${pid} works in it`;
  const data = await inspectDataDir(context);
  if (data.kind === "empty") return "it is empty";
  if (data.kind === "unusable") return data.reason;
  if (data.systemId !== end.systemId) return "it holds another database";
  if (
    data.controlState !== "shut down in recovery" ||
    !await pathExists(join(dataDir, "standby.signal"))
  ) return "it is not a standby that was shut down cleanly";
  // The first primary takes the next number, so a stray history file could pass for its timeline (T27).
  const newest = await findNewestTimeline(context);
  if (data.timeline !== end.timeline || newest !== end.timeline) {
    return `it is on timeline ${data.timeline} and knows ${newest}, and the primary is on ${end.timeline}`;
  }
  if (data.checkpointLsn !== end.checkpointLsn) {
    const [own, wanted] = [data, end].map((one) =>
      formatLsn(one.checkpointLsn)
    );
    return `its last checkpoint is at ${own}, and the primary's at ${wanted}`;
  }
  return data.minRecoveryLsn > end.checkpointLsn + MAX_CHECKPOINT_BYTES
    ? "it has replayed WAL after the primary's last checkpoint"
    : null;
}

/** Takes over a stopped standby whose WAL ends with its primary's shutdown checkpoint. Safe to repeat. */
export async function adoptStandbyDir(
  context: InstanceContext,
  end: ShutdownCheckpoint,
  { isDryRun }: { readonly isDryRun: boolean },
): Promise<void> {
  const { dataDir } = context;
  const why = await whyNotAt(context, end);
  if (why !== null) {
    throw new InstanceError(
      "foreign_data",
      `"${dataDir}" cannot be adopted as a standby: ${why}`,
    );
  }
  if (isDryRun) return;
  await keepOriginalFiles(dataDir);
  await writeClosedFiles(context, dataDir);
  await syncPath(dataDir);
}
