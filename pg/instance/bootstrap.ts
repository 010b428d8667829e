/**
 * Gives a cluster its first data directory, with initdb or by adopting an existing one. Either way the result starts as
 * a standby that rejects clients (R25), and becomes primary only through a grant.
 *
 * @module
 */
import { join } from "node:path";
import { destroyPath, formatLsn, nullIf, pathExists, quoteLiteral, removeIfExists, syncPath } from "../../base/mod.ts";
import { listAdoptionProblems, wasManaged } from "./adoption_checks.ts";
import { type ConfigFiles, keepOriginal } from "./config/files.ts";
import { fixedSettings } from "./config/settings.ts";
import { commandFailed } from "./host/command_errors.ts";
import { readControl, type ShutdownCheckpoint } from "./host/control_file.ts";
import { type DataDir, writeStandbySignal } from "./host/data_dir.ts";
import { createPrivateDir, writeDurably } from "./host/disk.ts";
import { InstanceError } from "./host/errors.ts";
import { postgresPidsIn } from "./host/processes.ts";
import { type BootstrapContent, createBootstrapContent, NO_CONTENT } from "./initial_content.ts";
import { groupStatements } from "./server/member_roles.ts";
import type { Processes } from "./server/postmaster.ts";
import { runSingleUserMode, singleUserOutput } from "./single_user.ts";
import type { Wal } from "./wal/wal.ts";

const INITDB_TIMEOUT_MS = 120_000;
/** These collate the same on every machine and libc version, so that indexes stay valid wherever data is copied. */
const LOCALES: readonly string[] = ["C.UTF-8", "C"];

/** The limit on databases to check; each needs its own start. */
const MAX_CHECKED_DATABASES = 20;
/** A checkpoint record, with the header of a page that it may cross. */
const MAX_CHECKPOINT_BYTES = 192;

/** The files of a data directory that an adoption replaces. */
export const REPLACED_FILES: readonly string[] = [
  "postgresql.conf",
  "postgresql.auto.conf",
  "pg_hba.conf",
  "pg_ident.conf",
];

interface InitializeOptions {
  readonly firstContent?: BootstrapContent;
  readonly signal?: AbortSignal;
}

/** Creates a cluster's first database, or adopts an existing one. */
export class Bootstrap {
  constructor(
    private readonly data: DataDir,
    private readonly wal: Wal,
    private readonly processes: Processes,
    private readonly files: ConfigFiles,
  ) {}

  /** Creates a new database atomically: a crash leaves no directory that looks complete. */
  initialize(
    { firstContent = NO_CONTENT, signal = new AbortController().signal }: InitializeOptions = {},
  ): Promise<{ readonly systemId: string }> {
    const data = this.data;
    const { binaries, replicationUser } = data.options;
    return data.install(async (staging) => {
      await initdb(data, firstContent, signal);
      await this.#refuseBadRules(staging);
      // Run with the configured limits. They replace initdb's in pg_control, which would count as a minimum (T30).
      const limits = this.files.parameters.loweredSettings;
      const result = await runSingleUserMode(
        binaries,
        staging,
        [...groupStatements(replicationUser, { exists: false }), "CHECKPOINT"],
        limits,
      );
      singleUserOutput(
        result,
        `Creating the role "${replicationUser}"`,
        "Nothing was left behind; mend that and start again",
      );

      // Remove initdb's sample files, so that they are not backed up as the user's.
      await removeIfExists(join(staging, "pg_hba.conf"));
      await removeIfExists(join(staging, "pg_ident.conf"));
      await this.files.writeClosed(staging);

      // This must precede standby.signal. It is the only time that the server is writable without a grant.
      await createBootstrapContent(data, firstContent, signal);
      await writeStandbySignal(staging);
      await syncPath(staging);
      const control = await readControl(staging);
      if (control.ok) return { systemId: control.value.systemId };
      throw new InstanceError(
        "unreadable_data",
        `initdb's pg_control cannot be used, ${control.reason}: check the disk`,
      );
    });
  }

  /** Throws if the pg_hba rules are invalid, because no client could log in to the new database. */
  async #refuseBadRules(templateDir: string): Promise<void> {
    const fault = await this.files.validateWantedRules(templateDir);
    if (!fault?.blocksAllClients) return;
    throw new InstanceError(
      "bad_setting",
      `${fault.why}. Nobody could log in to the database, so it is not made: correct the rule, and start pgraft again`,
    );
  }

  /**
   * Takes over an existing, stopped database, so that every later start is a closed standby (R25). Overwritten files
   * are backed up. Safe to interrupt and repeat, with `resumes`.
   */
  async adopt({ resumes }: { readonly resumes: boolean }): Promise<void> {
    const data = this.data;
    const { path, options } = data;
    const { superuser, replicationUser } = options;
    const problems = await listAdoptionProblems(options, { resumes });
    if (problems === null) {
      throw new InstanceError(
        "foreign_data",
        `"${path}" is empty, so there is nothing to adopt: correct data_dir in [postgresql]`,
      );
    }
    if (problems.length > 0) throw new InstanceError("foreign_data", problems.join("; "));

    await this.#refuseBadRules(path);
    await this.processes.removeStaleFiles();
    // pgraft left this file in an interrupted adoption or a former cluster. Single-user mode refuses it.
    if (await wasManaged(path)) await removeIfExists(data.file("standby.signal"));
    for (const name of REPLACED_FILES) await keepOriginal(data.file(name));

    // Single-user mode needs the parameters. For example, without track_commit_timestamp it deletes the timestamps.
    await this.files.parameters.write();
    if (!await this.#hasRole(`rolname = ${quoteLiteral(superuser)} and rolsuper and rolcanlogin`)) {
      throw new InstanceError(
        "bad_setting",
        `The database in "${path}" has no superuser "${superuser}" that may log in: set superuser in [postgresql] to one that it has`,
      );
    }

    const hasGroup = await this.#hasRole(`rolname = ${quoteLiteral(replicationUser)}`);
    await this.#runSingleUser([...groupStatements(replicationUser, { exists: hasGroup }), "CHECKPOINT"]);
    await this.#warnOfWritablePublic();
    await this.files.writeClosedStandby();
    await syncPath(path);
  }

  /**
   * Warns of databases where any role may create objects in `public`, the default for those created by PostgreSQL 14 or
   * older. With the default `search_path` a superuser may then run any user's code.
   */
  async #warnOfWritablePublic(): Promise<void> {
    const listed = await this.#runSingleUser([
      "SELECT datname FROM pg_catalog.pg_database WHERE datallowconn AND NOT datistemplate ORDER BY oid",
    ]);
    for (const [, name] of listed.matchAll(/datname = "(.*)"\t/g).take(MAX_CHECKED_DATABASES)) {
      // This is only a warning, so a database that cannot be opened is skipped.
      const output = await this.#runSingleUser([
        "SELECT pg_catalog.has_schema_privilege('public', oid, 'CREATE') AS open FROM pg_catalog.pg_namespace WHERE nspname = 'public'",
      ], name).catch(nullIf(InstanceError));
      if (!output?.includes('open = "t"')) continue;
      this.data.options.log(
        "warning",
        `Everybody may create in the schema public of the database "${name}", and a superuser who is there may run it unawares: REVOKE CREATE ON SCHEMA public FROM PUBLIC`,
      );
    }
  }

  async #hasRole(condition: string): Promise<boolean> {
    const output = await this.#runSingleUser([
      `SELECT pg_catalog.count(*) AS found FROM pg_catalog.pg_roles WHERE ${condition}`,
    ]);
    return output.includes('found = "1"');
  }

  /** Returns what single-user mode prints: the rows, each column with its name. */
  async #runSingleUser(statements: readonly string[], database?: string): Promise<string> {
    const { path, options } = this.data;
    // Use pgraft's wal_level: a standby cannot replay WAL written with "minimal".
    const settings = fixedSettings(await this.files.parameters.withStandbyLimits());
    return singleUserOutput(
      await runSingleUserMode(options.binaries, path, statements, settings, database),
      `Preparing the database in "${path}"`,
      "Fix the cause; pgraft will retry",
    );
  }

  /**
   * Takes over a stopped standby whose WAL ends with its primary's shutdown checkpoint. Safe to repeat. A dry run only
   * checks.
   */
  async adoptStandby(end: ShutdownCheckpoint, { isDryRun }: { readonly isDryRun: boolean }): Promise<void> {
    const data = this.data;
    const why = await this.findCheckpointMismatch(end);
    if (why !== null) throw new InstanceError("foreign_data", `"${data.path}" cannot be adopted as a standby: ${why}`);
    if (isDryRun) return;
    for (const name of REPLACED_FILES) await keepOriginal(data.file(name));
    await this.files.writeClosed();
    await syncPath(data.path);
  }

  /**
   * Checks that the data is a stopped standby that has replayed exactly up to a primary's shutdown checkpoint, which
   * proves that both have the same rows. Returns the first mismatch, or null.
   */
  async findCheckpointMismatch(end: ShutdownCheckpoint): Promise<string | null> {
    const [pid] = postgresPidsIn(this.data.path);
    if (pid !== undefined) return `process ${pid} works in it`;
    const data = await this.data.inspect();
    if (data.kind === "empty") return "it is empty";
    if (data.kind === "unusable") return data.reason;
    if (data.systemId !== end.systemId) return "it holds another database";
    if (data.controlState !== "shut down in recovery" || !await pathExists(this.data.file("standby.signal"))) {
      return "it is not a standby that was shut down cleanly";
    }

    // The first primary takes the next number, so a stray history file could pass for its timeline (T27).
    const newest = await this.wal.newestTimeline();
    if (data.timeline !== end.timeline || newest !== end.timeline) {
      return `it is on timeline ${data.timeline} and knows ${newest}, and the primary is on ${end.timeline}`;
    }
    if (data.checkpointLsn !== end.checkpointLsn) {
      const actual = formatLsn(data.checkpointLsn);
      return `its last checkpoint is at ${actual}, and the primary's at ${formatLsn(end.checkpointLsn)}`;
    }
    if (data.minRecoveryLsn > end.checkpointLsn + MAX_CHECKPOINT_BYTES) {
      return "it has replayed WAL after the primary's last checkpoint";
    }
    return null;
  }
}

/** Runs initdb in the staging directory. Without a requested locale, it uses the first default that the host has. */
async function initdb(
  data: DataDir,
  { superuserPassword, locale: requestedLocale, initdbOptions }: BootstrapContent,
  signal: AbortSignal,
): Promise<void> {
  const { staging, options: { superuser } } = data;
  const passwordFile = join(data.runDir, "initdb.password");
  const args = [
    "-D",
    staging,
    `--username=${superuser}`,
    "--encoding=UTF8",
    "--data-checksums",
    "--auth-local=peer",
    "--auth-host=scram-sha-256",
    ...initdbOptions,
  ];
  if (superuserPassword !== null) args.push(`--pwfile=${passwordFile}`);
  try {
    if (superuserPassword !== null) await writeDurably(passwordFile, `${superuserPassword}\n`);
    const locales = requestedLocale === null ? LOCALES : [requestedLocale];
    for (const locale of locales) {
      await destroyPath(staging, { kind: "scratch" });
      await createPrivateDir(staging);
      const result = await data.run("initdb", [...args, `--locale=${locale}`], {
        timeoutMs: INITDB_TIMEOUT_MS,
        signal,
      });
      if (result.code === 0) return;

      // initdb has no separate exit code for an unknown locale.
      const canTryNext = /invalid locale/.test(result.stderr) && locale !== locales.at(-1);
      if (!canTryNext) {
        throw commandFailed(
          `initdb in "${staging}"`,
          result,
          "Nothing was left behind; mend that, or initdb_locale and initdb_options in [postgresql]",
        );
      }
    }
  } finally {
    await removeIfExists(passwordFile);
  }
}
