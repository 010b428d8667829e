/** What a step can do on its machine: run programs, wait, query a server, and give up root. */
import { basename, join } from "node:path";
import { currentUserAndGroup, formatLsn, messageOf, pollUntil, systemClock } from "../../base/mod.ts";
import {
  clientEnvironment,
  conninfo,
  postgresPidsIn,
  runCommand,
  type ShutdownCheckpoint,
} from "../../pg/instance/mod.ts";
import { nodeAccount } from "../members/local/privileges.ts";
import { becomeUser } from "../platform/os/user.ts";

/** The limit for one program or one wait on a member. A checkpoint takes longest. */
export const MEMBER_WAIT_MS = 300_000;
/** Clients wait meanwhile, so it is better to give the attempt up than to wait longer. */
export const PAUSE_WAIT_MS = 30_000;
const STOP_TIMEOUT_S = 120;
const CONNECT_TIMEOUT_S = 15;
const POLL_MS = 50;

type Texts = Readonly<Record<string, string>>;

/** Runs a program and returns its output. Throws if it fails. */
export async function runOnMember(program: string, args: readonly string[], env: Texts = {}): Promise<string> {
  // env(1) reports a missing program like any other failure.
  const { code, stdout, stderr } = await runCommand("env", [program, ...args], { timeoutMs: MEMBER_WAIT_MS, env });
  if (code === 0) return stdout.trim();
  throw new Error(`${basename(program)} failed: ${stderr.trim().replaceAll(/\s+/g, " ")}`);
}

/** Starts a program that outlives this step, and appends its output to a file. */
export async function startDetached(
  command: readonly string[],
  { logFile, directory = "/", env = {} }: {
    readonly logFile: string;
    readonly directory?: string;
    readonly env?: Texts;
  },
): Promise<void> {
  const script = 'log=$1; shift; umask 077; exec >>"$log" 2>&1 </dev/null; "$@" &';
  const { code, stderr } = await runCommand("/bin/sh", ["-c", script, "sh", logFile, ...command], {
    timeoutMs: PAUSE_WAIT_MS,
    directory,
    env,
  });
  if (code !== 0) throw new Error(`${command[0]} was not started: ${stderr.trim()}`);
}

/** Waits until a condition holds. An error counts as "not yet", and the last one is reported. */
export async function waitOnMember(
  what: string,
  holds: () => boolean | Promise<boolean>,
  timeoutMs = MEMBER_WAIT_MS,
): Promise<void> {
  let why = "";
  const look = (): Promise<true | null> =>
    Promise.try(holds).then((isSo) => isSo || null, (error) => {
      why = ` (${messageOf(error)})`;
      return null;
    });
  if (await pollUntil(look, { clock: systemClock(), timeoutMs, everyMs: POLL_MS })) return;
  throw new Error(`Waited ${timeoutMs / 1000} s in vain for ${what}${why}`);
}

/** Runs the rest of this step as a user. Root can't come back. */
export function continueAs(user: string): void {
  Deno.chdir("/");
  if (Deno.uid() === 0) return becomeUser(nodeAccount(user), { lowPorts: false });
  if (currentUserAndGroup().user !== user) throw new Error(`The database is ${user}'s: run this as ${user} or as root`);
}

/** Whether a server runs in a directory. Another process that works there does not count. */
export function isServerRunning(binDir: string, dataDir: string): Promise<boolean> {
  return runOnMember(join(binDir, "pg_ctl"), ["status", "-D", dataDir]).then(() => true, () => false);
}

/** Unlike the agent's stop, this never kills: only a clean shutdown is of use. Does nothing if no server runs. */
export async function shutDown(binDir: string, dataDir: string): Promise<void> {
  if (await isServerRunning(binDir, dataDir)) {
    await runOnMember(join(binDir, "pg_ctl"), ["stop", "--mode=fast", `--timeout=${STOP_TIMEOUT_S}`, "-D", dataDir]);
  }
  // pg_ctl returns when the PID file is gone, a moment before the last process.
  await waitOnMember(
    "PostgreSQL's processes to leave the data directory",
    () => postgresPidsIn(dataDir).length === 0,
    PAUSE_WAIT_MS,
  );
}

/** A server that pgraft does not manage. It is reached with libpq, so that the operator's options mean what they do in psql. */
export class ForeignServer {
  constructor(readonly binDir: string, readonly connection: Texts, readonly password: string | null = null) {}

  /** The connection string, which has no password. */
  conninfo(more: Texts = {}): string {
    return conninfo({ dbname: "postgres", connect_timeout: String(CONNECT_TIMEOUT_S), ...this.connection, ...more });
  }

  /** Runs a statement with pgraft's own session settings, and returns psql's unaligned output. */
  query(sql: string, more: Texts = {}): Promise<string> {
    // Its version may not be known yet.
    return this.queryAsClient(sql, more, clientEnvironment(0, "superuser"));
  }

  /** Runs a statement with the server's own settings. It must not depend on `search_path`. */
  queryAsClient(sql: string, more: Texts = {}, env: Texts = {}): Promise<string> {
    return runOnMember(join(this.binDir, "psql"), ["-XAtwq", "-d", this.conninfo(more), "-c", sql], {
      ...env,
      ...this.password !== null && { PGPASSWORD: this.password },
      PGCLIENTENCODING: "UTF8",
    });
  }
}

/** Waits until a standby has replayed its primary's last record. */
export function awaitReplay(standby: ForeignServer, end: ShutdownCheckpoint): Promise<void> {
  const lsn = formatLsn(end.checkpointLsn);
  const hasReplayed = async (): Promise<boolean> =>
    await standby.query(`select pg_catalog.pg_last_wal_replay_lsn() > '${lsn}'`) === "t";
  return waitOnMember(`the standby to replay the primary's last record, at ${lsn}`, hasReplayed, PAUSE_WAIT_MS);
}
