import { join } from "node:path";
import { Writable } from "node:stream";
import postgres from "postgres";
import {
  destroyPath,
  endOf,
  formatLsn,
  messageOf,
  nullIfClosed,
  pathExists,
  pause,
  quoteIdentifier,
  quoteLiteral,
  readTextFileIfExists,
  removeIfThere,
  Scope,
  sendSignal,
  syncPath,
} from "../../base/mod.ts";
import { listAdoptionProblems, wasManaged } from "./adoption_checks.ts";
import type { Binaries } from "./host/binaries.ts";
import { type ConfigFiles, keepOriginal } from "./config/files.ts";
import { readControl, type ShutdownCheckpoint } from "./host/control_file.ts";
import { type DataDir, writeStandbySignal } from "./host/data_dir.ts";
import { makePrivate, writeDurably } from "./host/disk.ts";
import { InstanceError } from "./host/errors.ts";
import { groupStatements, NO_STATEMENT_LOGGING, QUIET_SETTINGS } from "./server/logins.ts";
import { type Processes, socketIn } from "./server/postmaster.ts";
import {
  CLOCK,
  commandFailed,
  postgresPidsIn,
  runCommand,
  settingFlags,
  settleWithin,
  type SubprocessResult,
} from "./host/processes.ts";
import { fixedSettings } from "./config/settings.ts";
import type { Wal } from "./wal/wal.ts";

const INITDB_TIMEOUT_MS = 120_000;
/** These collate the same on every machine and libc version, so that indexes stay valid wherever data is copied. */
const LOCALES: readonly string[] = ["C.UTF-8", "C"];
const START_TIMEOUT_MS = 60_000;
const START_POLL_MS = 20;
const STATEMENT_TIMEOUT_MS = 60_000;
/** The timeouts of the user's bootstrap SQL and program. */
const SQL_TIMEOUT_MS = 3_600_000;
const STOP_TIMEOUT_MS = 60_000;
/** Nothing listens on this port: it only names the socket. */
const SOCKET_NUMBER = 1;
const NOTHING_LEFT = "nothing was left behind, and it is tried again";

/** Settings of the temporary server: no TCP, no archiving, and no logging of statements, which may hold passwords. */
const SETTINGS: Readonly<Record<string, string>> = {
  listen_addresses: "",
  port: String(SOCKET_NUMBER),
  archive_mode: "off",
  ssl: "off",
  logging_collector: "off",
  log_destination: "stderr",
  ...NO_STATEMENT_LOGGING,
};
/** The limit on databases to check; each needs its own start. */
const MAX_LOOKED_AT = 20;
/** A checkpoint record, with the header of a page that it may cross. */
const MAX_CHECKPOINT_BYTES = 192;

/** The files of a data directory that an adoption replaces. */
export const REPLACED_FILES: readonly string[] = [
  "postgresql.conf",
  "postgresql.auto.conf",
  "pg_hba.conf",
  "pg_ident.conf",
];
/** An adopted database's search_path may include schemas that any user can write to. */
const OWN_PATH = "SET search_path = pg_catalog, pg_temp";
/** Statements in single-user mode may hold passwords, so none is logged. There are no standbys to wait for. */
const SINGLE_SETTINGS = {
  ...QUIET_SETTINGS,
  logging_collector: "off",
  log_destination: "stderr",
  exit_on_error: "on",
  // An operator may have frozen the source before its move.
  default_transaction_read_only: "off",
};

/** The initial content of a new database. */
export interface BootstrapContent {
  /** Its locale; null for C.UTF-8, or C. */
  readonly locale: string | null;
  /** Further options of initdb. */
  readonly initdbOptions: readonly string[];
  /** Null for none. */
  readonly superuserPassword: string | null;
  /** A role that may log in. */
  readonly user: { readonly name: string; readonly password: string | null } | null;
  /** A database, owned by that role. */
  readonly database: string | null;
  /** Runs in that database, or in `postgres`, in one transaction. */
  readonly sql: { readonly path: string; readonly text: string } | null;
  /** Runs last, with libpq's variables set for that database. */
  readonly program: string | null;
}
export const NO_CONTENT: BootstrapContent = {
  locale: null,
  initdbOptions: [],
  superuserPassword: null,
  user: null,
  database: null,
  sql: null,
  program: null,
};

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
    { firstContent = NO_CONTENT, signal = new AbortController().signal }: {
      readonly firstContent?: BootstrapContent;
      readonly signal?: AbortSignal;
    } = {},
  ): Promise<{ readonly systemId: string }> {
    const data = this.data;
    const { binaries, replicationUser } = data.options;
    return data.install(async (staging) => {
      await initdb(data, firstContent, signal);
      await this.#refuseBadRules(staging);
      // This replaces the limits that initdb has left in pg_control, which would count as a floor (T30).
      const limits = this.files.loweredSettings;
      const result = await runSingle(
        binaries,
        staging,
        [...groupStatements(replicationUser, false), "CHECKPOINT"],
        limits,
      );
      outputOf(result, `Creating the role "${replicationUser}"`, "Nothing was left behind; mend that and start again");
      // Remove initdb's sample files, so that they are not backed up as the user's.
      await removeIfThere(join(staging, "pg_hba.conf"));
      await removeIfThere(join(staging, "pg_ident.conf"));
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

  /** Refuses to make a database that nobody could log in to. */
  async #refuseBadRules(like: string): Promise<void> {
    const fault = await this.files.validateWantedRules(like);
    if (!fault?.isShut) return;
    throw new InstanceError(
      "bad_setting",
      `${fault.why}. Nobody could log in to the database, so it is not made: correct the rule, and start pgraft again`,
    );
  }

  /**
   * Takes over an existing, stopped database, so that every later start is a closed standby (R25). Overwritten files
   * are backed up. Safe to interrupt and repeat, with `resumes`.
   */
  async adopt(how: { readonly resumes: boolean }): Promise<void> {
    const data = this.data;
    const { path, options } = data;
    const { superuser, replicationUser } = options;
    const problems = await listAdoptionProblems(options, how);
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
    if (await wasManaged(path)) await removeIfThere(data.file("standby.signal"));
    for (const name of REPLACED_FILES) await keepOriginal(data.file(name));
    // Single-user mode must have them. Without track_commit_timestamp, for one, it would delete the timestamps.
    await this.files.writeParameters();
    if (!await this.#hasRole(`rolname = ${quoteLiteral(superuser)} and rolsuper and rolcanlogin`)) {
      throw new InstanceError(
        "bad_setting",
        `The database in "${path}" has no superuser "${superuser}" that may log in: set superuser in [postgresql] to one that it has`,
      );
    }
    const hasGroup = await this.#hasRole(`rolname = ${quoteLiteral(replicationUser)}`);
    await this.#single([...groupStatements(replicationUser, hasGroup), "CHECKPOINT"]);
    await this.#warnOfOpenSchemas();
    await this.files.writeClosedStandby();
    await syncPath(path);
  }

  /**
   * Warns of databases where any role may create objects in `public`, the default for those created by PostgreSQL 14 or
   * older. With the default `search_path` a superuser may then run any user's code.
   */
  async #warnOfOpenSchemas(): Promise<void> {
    const listed = await this.#single([
      "SELECT datname FROM pg_catalog.pg_database WHERE datallowconn AND NOT datistemplate ORDER BY oid",
    ]);
    for (const [, name] of listed.matchAll(/datname = "(.*)"\t/g).take(MAX_LOOKED_AT)) {
      // A database that can't be entered is no obstacle.
      const said = await this.#single([
        "SELECT pg_catalog.has_schema_privilege('public', oid, 'CREATE') AS open FROM pg_catalog.pg_namespace WHERE nspname = 'public'",
      ], name).catch(messageOf);
      if (!/open = "t"/.test(said)) continue;
      this.data.options.log(
        "warning",
        `Everybody may create in the schema public of the database "${name}", and a superuser who is there may run it unawares: REVOKE CREATE ON SCHEMA public FROM PUBLIC`,
      );
    }
  }

  async #hasRole(condition: string): Promise<boolean> {
    return /found = "1"/.test(
      await this.#single([`SELECT pg_catalog.count(*) AS found FROM pg_catalog.pg_roles WHERE ${condition}`]),
    );
  }

  /** Returns what single-user mode prints: the rows, each column with its name. */
  async #single(statements: readonly string[], database?: string): Promise<string> {
    const { path, options } = this.data;
    // Use pgraft's wal_level: a standby cannot replay WAL written with "minimal".
    const settings = fixedSettings(await this.files.given());
    return outputOf(
      await runSingle(options.binaries, path, statements, settings, database),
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
    const why = await this.whyNotAt(end);
    if (why !== null) throw new InstanceError("foreign_data", `"${data.path}" cannot be adopted as a standby: ${why}`);
    if (isDryRun) return;
    for (const name of REPLACED_FILES) await keepOriginal(data.file(name));
    await this.files.writeClosed();
    await syncPath(data.path);
  }

  /** Why the data is not a stopped standby that has replayed a primary's WAL exactly to its end; null if it is. */
  async whyNotAt(end: ShutdownCheckpoint): Promise<string | null> {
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
      const [own, wanted] = [data, end].map((one) => formatLsn(one.checkpointLsn));
      return `its last checkpoint is at ${own}, and the primary's at ${wanted}`;
    }
    return data.minRecoveryLsn > end.checkpointLsn + MAX_CHECKPOINT_BYTES
      ? "it has replayed WAL after the primary's last checkpoint"
      : null;
  }
}

/**
 * Runs statements, one a line, in single-user mode: no port, no other session, and passwords come over a pipe. The
 * server must be stopped, and must not be a standby.
 */
export function runSingle(
  binaries: Binaries,
  dataDir: string,
  statements: readonly string[],
  settings: ReadonlyMap<string, string> = new Map(),
  database = "postgres",
): Promise<SubprocessResult> {
  return runCommand(join(binaries.dir, "postgres"), [
    "--single",
    "-D",
    dataDir,
    ...settingFlags([...settings, ...Object.entries(SINGLE_SETTINGS)]),
    "--",
    database,
  ], { timeoutMs: STATEMENT_TIMEOUT_MS, stdin: `${[OWN_PATH, ...statements].join("\n")}\n` });
}

/** Throws if a statement in single-user mode has failed. */
function outputOf(result: SubprocessResult, what: string, wayOut: string): string {
  if (result.code === 0 && !/\b(ERROR|FATAL|PANIC):/.test(result.stderr)) return result.stdout;
  throw commandFailed(what, { ...result, stdout: "" }, wayOut);
}

async function initdb(
  data: DataDir,
  { superuserPassword, locale: wanted, initdbOptions }: BootstrapContent,
  signal: AbortSignal,
): Promise<void> {
  const { staging, options: { superuser } } = data;
  const pwFile = join(data.runDir, "initdb.password");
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
  if (superuserPassword !== null) args.push(`--pwfile=${pwFile}`);
  try {
    if (superuserPassword !== null) await writeDurably(pwFile, `${superuserPassword}\n`);
    const locales = wanted === null ? LOCALES : [wanted];
    for (const locale of locales) {
      await destroyPath(staging, { kind: "scratch" });
      await makePrivate(staging);
      const result = await data.run("initdb", [...args, `--locale=${locale}`], {
        timeoutMs: INITDB_TIMEOUT_MS,
        signal,
      });
      if (result.code === 0) return;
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
    await removeIfThere(pwFile);
  }
}

/**
 * Creates the first user and database and runs the user's SQL and program in the staging directory. A crash or failure
 * leaves nothing, so it takes effect once or not at all.
 */
async function createBootstrapContent(
  data: DataDir,
  { user, database, sql, program }: BootstrapContent,
  signal: AbortSignal,
): Promise<void> {
  if ([user, database, sql, program].every((part) => part === null)) return;
  // The program may log in as the roles that it creates. Only this OS user can reach the socket.
  const hbaFile = join(data.runDir, "bootstrap_hba.conf");
  await Deno.writeTextFile(hbaFile, "local all all trust\n");
  // After a container's restart, another process may have the pid that a killed server left in this file.
  await removeIfThere(`${socketIn(data.socketDir, SOCKET_NUMBER)}.lock`);
  const killing = new AbortController();
  const settings = { ...SETTINGS, hba_file: hbaFile, unix_socket_directories: `"${data.socketDir}"` };
  const ended = data.run("postgres", ["-D", data.staging, ...settingFlags(Object.entries(settings))], {
    timeoutMs: 3 * SQL_TIMEOUT_MS,
    signal: killing.signal,
  });
  let isOver = false;
  const settled = endOf(ended).then(() => isOver = true);
  const make = (what: string, statement: string): Promise<void> =>
    runIn(data, "postgres", statement, STATEMENT_TIMEOUT_MS, (why) => `${what} failed: ${why}; ${NOTHING_LEFT}`);
  const shutDown = async (): Promise<void> => {
    const pid = parseInt(await readTextFileIfExists(join(data.staging, "postmaster.pid")) ?? "", 10);
    if (!isOver && pid > 0) sendSignal(pid, signal.aborted ? "SIGQUIT" : "SIGINT");
    else killing.abort();
  };
  const running = new Scope(signal);
  running.onAbort(() => shutDown().catch(() => killing.abort()));
  try {
    for (const deadlineMs = CLOCK.nowMs() + START_TIMEOUT_MS;; await pause(CLOCK, START_POLL_MS)) {
      signal.throwIfAborted();
      if (isOver) {
        throw commandFailed(
          "Starting the new database",
          await ended,
          `Look at [postgresql.parameters]; ${NOTHING_LEFT}`,
        );
      }
      try {
        await runIn(data, "postgres", "select 1", START_TIMEOUT_MS, (why) => why);
        break;
      } catch (error) {
        if (CLOCK.nowMs() >= deadlineMs) throw error;
      }
    }
    if (user) {
      const password = user.password === null ? "" : ` PASSWORD ${quoteLiteral(user.password)}`;
      await make(`Making first_user "${user.name}"`, `CREATE ROLE ${quoteIdentifier(user.name)} LOGIN${password}`);
    }
    if (database !== null) {
      const owner = user ? ` OWNER ${quoteIdentifier(user.name)}` : "";
      await make(`Making first_database "${database}"`, `CREATE DATABASE ${quoteIdentifier(database)}${owner}`);
    }
    if (sql) {
      await runIn(
        data,
        database ?? "postgres",
        sql.text,
        SQL_TIMEOUT_MS,
        (why) => `The SQL of "${sql.path}" failed: ${why}; correct it: ${NOTHING_LEFT}`,
      );
    }
    if (program !== null) await runProgram(data, program, database, signal);
    signal.throwIfAborted();
  } finally {
    await running.close();
    if (!await settleWithin(STOP_TIMEOUT_MS, settled)) killing.abort();
    await removeIfThere(hbaFile);
  }
  const result = await ended;
  if (result.code !== 0) throw commandFailed("Filling the new database", result, NOTHING_LEFT);
}

async function runProgram(
  { options, socketDir, staging }: DataDir,
  program: string,
  database: string | null,
  signal: AbortSignal,
): Promise<void> {
  const env = {
    ...Deno.env.toObject(),
    // Undoes the C locale of PostgreSQL's own programs.
    LC_ALL: Deno.env.get("LC_ALL") ?? "",
    PGDATA: staging,
    PGHOST: socketDir,
    PGPORT: String(SOCKET_NUMBER),
    PGUSER: options.superuser,
    PGDATABASE: database ?? "postgres",
  };
  options.log("info", "Running first_program", { program });
  const result = await runCommand("/usr/bin/env", [program], { env, timeoutMs: SQL_TIMEOUT_MS, signal });
  if (result.code === 0) return;
  throw commandFailed(`"${program}"`, { ...result, stdout: "" }, `Correct it: ${NOTHING_LEFT}`);
}

/** Runs SQL as one simple query, and so as one transaction, on a dedicated connection. */
async function runIn(
  { options, socketDir }: DataDir,
  database: string,
  text: string,
  timeoutMs: number,
  failed: (why: string) => string,
): Promise<void> {
  const sql = postgres({
    path: socketIn(socketDir, SOCKET_NUMBER),
    user: options.superuser,
    database,
    pass: "",
    max: 1,
    fetch_types: false,
    max_lifetime: null,
    connect_timeout: 5,
    backoff: () => 0.01,
    onnotice: () => {},
    connection: { application_name: "pgraft_bootstrap" },
  });
  try {
    const result = await settleWithin<unknown>(timeoutMs, sql.unsafe(text).simple());
    if (result === null) throw new Error(`it took longer than ${timeoutMs / 1000} s`);
    const answer = result.value;
    if (Array.isArray(answer)) return;
    // For COPY FROM STDIN the library returns a writable stream, which fails when the connection ends.
    if (answer instanceof Writable) answer.on("error", () => {});
    throw new Error("COPY FROM STDIN is not possible there, INSERT is");
  } catch (error) {
    throw new InstanceError("query_failed", failed(`${messageOf(error)}${placeOf(error, text)}`));
  } finally {
    await sql.end({ timeout: 0 }).catch(nullIfClosed);
  }
}

/** Converts an error's character position to a line number. */
function placeOf(error: unknown, text: string): string {
  const position = error instanceof Error && "position" in error ? Number(error.position) : NaN;
  if (!(position > 0)) return "";
  const before = [...text].slice(0, position - 1).join("");
  return ` (line ${before.split("\n").length})`;
}
