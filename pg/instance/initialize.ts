import { join } from "node:path";
import { Writable } from "node:stream";
import postgres from "postgres";
import {
  type Clock,
  messageOf,
  pause,
  pollUntil,
  present,
  quoteIdentifier,
  quoteLiteral,
  readTextFileIfExists,
  removeIfThere,
  sendSignal,
  syncPath,
  withTimeout,
} from "../../base/mod.ts";
import { readControl } from "./control_file.ts";
import { removeCopy } from "./disk.ts";
import {
  InstanceError,
  makePrivate,
  renameDurably,
  writeDurably,
} from "./errors.ts";
import { refuseBadRules } from "./hba_rules.ts";
import { inspectDataDir } from "./inspect.ts";
import { INSTANCE_POLL_MS, type InstanceContext } from "./instance_context.ts";
import { groupStatements, runSingle } from "./logins.ts";
import {
  commandFailed,
  pidsIn,
  runCommand,
  type SubprocessResult,
} from "./processes.ts";
import { writeClosedFiles, writeStandbySignal } from "./render.ts";
import type { BootstrapContent } from "./types.ts";

const INITDB_TIMEOUT_MS = 120_000;
/** How long a killed process may take to go. */
const KILL_TIMEOUT_MS = 10_000;

/** The same on every machine and release of its C library, so that indexes fit wherever data is copied. */
const LOCALES: readonly string[] = ["C.UTF-8", "C"];
const START_TIMEOUT_MS = 60_000;
const START_POLL_MS = 20;
const STATEMENT_TIMEOUT_MS = 60_000;
/** How long the users' own SQL may take, and their program. */
const SQL_TIMEOUT_MS = 3_600_000;
const STOP_TIMEOUT_MS = 60_000;
/** No server listens at this number: it only names the socket. */
const SOCKET_NUMBER = 1;
const NOTHING_LEFT = "nothing was left behind, and it is tried again";

/** Where a directory is made before it is renamed into place. */
export function stagingOf(dataDir: string): string {
  return `${dataDir}.pgraft-new`;
}

/** Removes the staging directory and kills any server that an earlier agent left in it. */
export async function clearStaging(context: InstanceContext): Promise<void> {
  const staging = stagingOf(context.dataDir);
  await killProcessesIn(context, staging);
  await removeCopy(context, staging);
}

/** Kills the server that runs in an unfinished copy, and waits for its end. */
export async function killProcessesIn(
  context: { readonly clock: Clock },
  staging: string,
): Promise<void> {
  for (const pid of pidsIn(staging)) sendSignal(pid, "SIGKILL");
  await pollUntil(() => pidsIn(staging).length === 0 ? true : null, {
    clock: context.clock,
    timeoutMs: KILL_TIMEOUT_MS,
    everyMs: INSTANCE_POLL_MS,
  });
}

async function initdb(
  context: InstanceContext,
  staging: string,
  { superuserPassword, locale: wanted, initdbOptions }: BootstrapContent,
): Promise<void> {
  const { binaries, superuser } = context.options;
  const pwFile = join(context.runDir, "initdb.password");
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
    if (superuserPassword !== null) {
      await writeDurably(pwFile, `${superuserPassword}\n`);
    }
    const locales = wanted === null ? LOCALES : [wanted];
    for (const locale of locales) {
      await removeIfThere(staging);
      await makePrivate(staging);
      const result = await runCommand(
        join(binaries.dir, "initdb"),
        [...args, `--locale=${locale}`],
        { clock: context.clock, timeoutMs: INITDB_TIMEOUT_MS },
      );
      if (result.code === 0) return;
      const canTryNext = /invalid locale/.test(result.stderr) &&
        locale !== locales.at(-1);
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

/** Single-user mode: no port, no other session. */
async function createReplicationGroup(
  context: InstanceContext,
  staging: string,
): Promise<void> {
  const { replicationUser } = context.options;
  const statements = [
    ...groupStatements(replicationUser, false),
    "CHECKPOINT",
  ];
  const result = await runSingle(context, staging, statements);
  if (result.code === 0 && !/\b(ERROR|FATAL|PANIC):/.test(result.stderr)) {
    return;
  }
  throw commandFailed(
    `Creating the role "${replicationUser}"`,
    { ...result, stdout: "" },
    "Nothing was left behind; mend that and start again",
  );
}

async function checkEmpty(context: InstanceContext): Promise<void> {
  const state = await inspectDataDir(context);
  if (state.kind === "empty") return;
  throw new InstanceError(
    "foreign_data",
    state.kind === "unusable"
      ? state.reason
      : `"${context.dataDir}" holds the data of cluster ${state.systemId}: adopt it, or choose an empty directory`,
  );
}

/** Has `fill` make the data beside the empty data directory, and renames it when it is whole. */
export async function installDataDir<T>(
  context: InstanceContext,
  fill: (staging: string) => Promise<T>,
): Promise<T> {
  await checkEmpty(context);
  const staging = stagingOf(context.dataDir);
  await clearStaging(context);
  try {
    const result = await fill(staging);
    await renameDurably(staging, context.dataDir);
    return result;
  } finally {
    await clearStaging(context);
  }
}

/** Makes a new cluster beside the data directory, and renames it when it is whole. */
export async function initializeDataDir(
  context: InstanceContext,
  options: { readonly firstContent?: BootstrapContent } = {},
): Promise<{ systemId: string }> {
  const content = options.firstContent ?? NO_CONTENT;
  return await installDataDir(context, async (staging) => {
    await initdb(context, staging, content);
    await refuseBadRules(context, staging);
    await createReplicationGroup(context, staging);
    // Remove initdb's sample files, so that they are not backed up as the user's.
    await removeIfThere(join(staging, "pg_hba.conf"));
    await removeIfThere(join(staging, "pg_ident.conf"));
    await writeClosedFiles(context, staging);
    // This must precede standby.signal. It is the only time that the server is writable without a grant.
    await createBootstrapContent(context, staging, content);
    await writeStandbySignal(staging);
    await syncPath(staging);
    const control = await readControl(staging);
    if (typeof control === "string") {
      throw new InstanceError(
        "unreadable_data",
        `initdb's pg_control cannot be used, ${control}: check the disk`,
      );
    }
    return { systemId: present(control.systemId, "system id") };
  });
}

/** The default: no initial content. */
export const NO_CONTENT: BootstrapContent = {
  locale: null,
  initdbOptions: [],
  superuserPassword: null,
  user: null,
  database: null,
  sql: null,
  program: null,
};

/** Settings of the temporary server: no TCP, no archiving, and no logging of statements, which may hold passwords. */
const SETTINGS: Readonly<Record<string, string>> = {
  listen_addresses: "",
  port: String(SOCKET_NUMBER),
  archive_mode: "off",
  ssl: "off",
  logging_collector: "off",
  log_destination: "stderr",
  log_statement: "none",
  log_min_error_statement: "panic",
  log_min_duration_statement: "-1",
  log_min_duration_sample: "-1",
  log_transaction_sample_rate: "0",
};

/**
 * Creates the first user and database and runs the user's SQL and program in the staging directory. A crash or failure leaves
 * nothing, so it takes effect once or not at all.
 */
async function createBootstrapContent(
  context: InstanceContext,
  dataDir: string,
  content: BootstrapContent,
): Promise<void> {
  const { user, database, sql, program } = content;
  if ([user, database, sql, program].every((part) => part === null)) return;
  // The program may log in as the roles that it creates. Only this OS user can reach the socket.
  const hbaFile = join(context.runDir, "bootstrap_hba.conf");
  await Deno.writeTextFile(hbaFile, "local all all trust\n");
  // After a container's restart, another process may have the pid that a killed server left in this file.
  await removeIfThere(
    join(context.socketDirs[0] ?? "", `.s.PGSQL.${SOCKET_NUMBER}.lock`),
  );
  const server = launch(context, dataDir, hbaFile);
  try {
    await untilReady(context, server);
    for (const [what, statement] of statementsOf(content)) {
      await runIn(context, "postgres", statement, {
        timeoutMs: STATEMENT_TIMEOUT_MS,
        failed: (why) => `${what} failed: ${why}; ${NOTHING_LEFT}`,
      });
    }
    if (sql !== null) {
      await runIn(context, database ?? "postgres", sql.text, {
        timeoutMs: SQL_TIMEOUT_MS,
        failed: (why) =>
          `The SQL of "${sql.path}" failed: ${why}; correct it: ${NOTHING_LEFT}`,
      });
    }
    if (program !== null) await runProgram(context, dataDir, program, database);
  } finally {
    await stop(context, dataDir, server);
    await removeIfThere(hbaFile);
  }
  const result = await server.ended;
  if (result.code === 0) return;
  throw commandFailed("Filling the new database", result, NOTHING_LEFT);
}

async function runProgram(
  { options, socketDirs, clock }: InstanceContext,
  dataDir: string,
  program: string,
  database: string | null,
): Promise<void> {
  const env = {
    ...Deno.env.toObject(),
    // Undoes the C locale of PostgreSQL's own programs.
    LC_ALL: Deno.env.get("LC_ALL") ?? "",
    PGDATA: dataDir,
    PGHOST: socketDirs[0] ?? "",
    PGPORT: String(SOCKET_NUMBER),
    PGUSER: options.superuser,
    PGDATABASE: database ?? "postgres",
  };
  options.log("info", "Running first_program", { program });
  const result = await runCommand("/usr/bin/env", [program], {
    clock,
    env,
    timeoutMs: SQL_TIMEOUT_MS,
  });
  if (result.code === 0) return;
  throw commandFailed(
    `"${program}"`,
    { ...result, stdout: "" },
    `Correct it: ${NOTHING_LEFT}`,
  );
}

function statementsOf(
  { user, database }: BootstrapContent,
): (readonly [string, string])[] {
  const statements: (readonly [string, string])[] = [];
  if (user !== null) {
    const password = user.password === null
      ? ""
      : ` PASSWORD ${quoteLiteral(user.password)}`;
    statements.push([
      `Making first_user "${user.name}"`,
      `CREATE ROLE ${quoteIdentifier(user.name)} LOGIN${password}`,
    ]);
  }
  if (database !== null) {
    const owner = user === null ? "" : ` OWNER ${quoteIdentifier(user.name)}`;
    statements.push([
      `Making first_database "${database}"`,
      `CREATE DATABASE ${quoteIdentifier(database)}${owner}`,
    ]);
  }
  return statements;
}

interface Server {
  readonly ended: Promise<SubprocessResult>;
  readonly killing: AbortController;
  isOver: boolean;
}

function launch(
  context: InstanceContext,
  dataDir: string,
  hbaFile: string,
): Server {
  const { binaries } = context.options;
  const settings = {
    ...SETTINGS,
    hba_file: hbaFile,
    unix_socket_directories: `"${context.socketDirs[0]}"`,
  };
  const args = Object.entries(settings).flatMap((
    [name, value],
  ) => ["-c", `${name}=${value}`]);
  const killing = new AbortController();
  const ended = runCommand(
    join(binaries.dir, "postgres"),
    ["-D", dataDir, ...args],
    {
      clock: context.clock,
      timeoutMs: 3 * SQL_TIMEOUT_MS,
      signal: killing.signal,
    },
  );
  const server: Server = { ended, killing, isOver: false };
  const over = (): void => {
    server.isOver = true;
  };
  ended.then(over, over);
  return server;
}

async function untilReady(
  context: InstanceContext,
  server: Server,
): Promise<void> {
  const { clock } = context;
  const deadlineMs = clock.nowMs() + START_TIMEOUT_MS;
  while (!server.isOver) {
    try {
      return await runIn(context, "postgres", "select 1", {
        timeoutMs: START_TIMEOUT_MS,
        failed: (why) => why,
      });
    } catch (error) {
      if (clock.nowMs() >= deadlineMs) throw error;
    }
    await pause(clock, START_POLL_MS);
  }
  throw commandFailed(
    "Starting the new database",
    await server.ended,
    `Look at [postgresql.parameters]; ${NOTHING_LEFT}`,
  );
}

async function stop(
  context: InstanceContext,
  dataDir: string,
  server: Server,
): Promise<void> {
  const text = await readTextFileIfExists(join(dataDir, "postmaster.pid"));
  const pid = parseInt(text ?? "", 10);
  if (!server.isOver && pid > 0) sendSignal(pid, "SIGINT");
  const settled = server.ended.then(() => {}, () => {});
  const limits = { clock: context.clock, timeoutMs: STOP_TIMEOUT_MS };
  if (!await withTimeout(settled, limits)) server.killing.abort();
}

/** Runs a text as one message, and so as one transaction, on a connection of its own. */
async function runIn(
  { options, socketDirs, clock }: InstanceContext,
  database: string,
  text: string,
  how: {
    readonly timeoutMs: number;
    readonly failed: (why: string) => string;
  },
): Promise<void> {
  const sql = postgres({
    path: join(socketDirs[0] ?? "", `.s.PGSQL.${SOCKET_NUMBER}`),
    user: options.superuser,
    database,
    pass: "",
    max: 1,
    fetch_types: false,
    max_lifetime: null,
    connect_timeout: 5,
    backoff: () => 0.01,
    onnotice: () => {},
    connection: { application_name: "pgraft_founding" },
  });
  try {
    const result = await withTimeout<unknown>(sql.unsafe(text).simple(), {
      clock,
      timeoutMs: how.timeoutMs,
    });
    if (result === null) {
      throw new Error(`it took longer than ${how.timeoutMs / 1000} s`);
    }
    const answer = result.value;
    if (Array.isArray(answer)) return;
    // The library gives a stream to write to, which fails when the connection ends.
    if (answer instanceof Writable) answer.on("error", () => {});
    throw new Error("COPY FROM STDIN is not possible there, INSERT is");
  } catch (error) {
    throw new InstanceError(
      "query_failed",
      how.failed(`${messageOf(error)}${placeOf(error, text)}`),
    );
  } finally {
    await sql.end({ timeout: 0 }).catch(() => {});
  }
}

/** Converts an error's character position to a line number. */
function placeOf(error: unknown, text: string): string {
  const position = error instanceof Error && "position" in error
    ? Number(error.position)
    : NaN;
  if (!(position > 0)) return "";
  const before = [...text].slice(0, position - 1).join("");
  return ` (line ${before.split("\n").length})`;
}
