import { join } from "node:path";
import {
  formatHostPort,
  pollUntil,
  readProcessStat,
  readTextFileIfExists,
  removeIfThere,
} from "../../base/mod.ts";
import { readControl } from "./control_file.ts";
import { diskFreeBytes } from "./disk.ts";
import { InstanceError, isLocked } from "./errors.ts";
import { inspectDataDir } from "./inspect.ts";
import { INSTANCE_POLL_MS, type InstanceContext } from "./instance_context.ts";
import {
  findPostmaster,
  openLog,
  readPostmasterStatus,
  removeStaleFiles,
} from "./postmaster.ts";
import { lastLines, pidsIn, runCommand } from "./processes.ts";
import { disableBadLines, findUnreadableLines } from "./reload.ts";
import {
  activeFiles,
  userParametersFor,
  writeClosedFiles,
  writeParameters,
  writeStandbySignal,
} from "./render.ts";
import {
  commandLineSettings,
  configuredLimits,
  type UserParameters,
} from "./settings.ts";
import { removeFillerHistory } from "./timelines.ts";

const DEFAULT_START_TIMEOUT_MS = 60_000;
const LAUNCH_TIMEOUT_MS = 10_000;
const TRY_TIMEOUT_MS = 2_000;
/** PostgreSQL needs room for one WAL segment to start. */
const MIN_FREE_BYTES = 16 * 1024 * 1024;
/** The server reads its files in passes, each of which may find something else wrong with them. */
const MAX_MENDS = 5;

/**
 * Starts the server in its own session, with init as its parent, and prints its PID. The arguments need no shell
 * quoting.
 */
const LAUNCH_SCRIPT = 'log=$1; shift; "$@" </dev/null >>"$log" 2>&1 & echo $!';

async function launch(
  context: InstanceContext,
  given: UserParameters,
  above: ReadonlyMap<string, string>,
): Promise<number> {
  const { options, dataDir, socketDirs } = context;
  const files = { ...activeFiles(dataDir), socketDirs };
  const settings = new Map([
    ...commandLineSettings(options, given, files),
    ...above,
  ]);
  const args = [...settings].flatMap((
    [name, value],
  ) => ["-c", `${name}=${value}`]);
  const postgres = join(options.binaries.dir, "postgres");
  const { stdout } = await runCommand(
    "/bin/sh",
    [
      "-c",
      LAUNCH_SCRIPT,
      "sh",
      context.serverLog,
      postgres,
      "-D",
      dataDir,
      ...args,
    ],
    { clock: context.clock, timeoutMs: LAUNCH_TIMEOUT_MS },
  );
  return parseInt(stdout, 10);
}

async function logSince(
  context: InstanceContext,
  offset: number,
): Promise<string> {
  const text = await readTextFileIfExists(context.serverLog) ?? "";
  const bytes = new TextEncoder().encode(text);
  return new TextDecoder().decode(bytes.subarray(offset));
}

/** Whether somebody else listens where the server would, or has locked its socket. */
async function isPortTaken(context: InstanceContext): Promise<boolean> {
  const { host: hostname, port } = context.options.listen;
  for (const directory of context.socketDirs) {
    const lock = await readTextFileIfExists(
      join(directory, `.s.PGSQL.${port}.lock`),
    );
    if (lock !== null && readProcessStat(parseInt(lock, 10)) !== null) {
      return true;
    }
  }
  try {
    Deno.listen({ hostname, port }).close();
    return false;
  } catch (error) {
    return error instanceof Deno.errors.AddrInUse;
  }
}

/**
 * Builds the error of a failed start. Its code comes from the port and the disk. The server log is only quoted,
 * because clients can inject text into it.
 */
async function startFailed(
  context: InstanceContext,
  log: string,
): Promise<InstanceError> {
  const { listen } = context.options;
  if (await isPortTaken(context)) {
    return new InstanceError(
      "port_taken",
      `Port ${
        formatHostPort(listen)
      } is taken by another process: stop that one, or let PostgreSQL listen elsewhere`,
    );
  }
  const freeBytes = await diskFreeBytes(context);
  if (freeBytes !== null && freeBytes < MIN_FREE_BYTES) {
    return new InstanceError(
      "disk_full",
      `PostgreSQL did not start in "${context.dataDir}", no space is left on the disk: free some`,
    );
  }
  return new InstanceError(
    "start_failed",
    `PostgreSQL did not start in "${context.dataDir}"; its log "${context.serverLog}" ends with: ${
      lastLines(log)
    }`,
  );
}

async function checkStartable(context: InstanceContext): Promise<void> {
  const state = await inspectDataDir(context);
  if (state.kind === "empty") {
    throw new InstanceError(
      "unreadable_data",
      `"${context.dataDir}" is empty: initialize or clone it first`,
    );
  }
  if (state.kind === "unusable") {
    throw new InstanceError("unreadable_data", state.reason);
  }
  const postmaster = await findPostmaster(context);
  if (postmaster !== null) {
    throw new InstanceError(
      "already_running",
      `PostgreSQL already runs in "${context.dataDir}" as process ${postmaster.pid}: stop it first, or adopt it`,
    );
  }
  const left = pidsIn(context.dataDir);
  if (left.length === 0) return;
  throw new InstanceError(
    "not_stopped",
    `Processes ${
      left.join(", ")
    } of a former server are left in "${context.dataDir}": stop the instance first`,
  );
}

type StartupStatus = "ready" | "ended" | null;

async function tryOnce(
  context: InstanceContext,
  pid: number,
): Promise<StartupStatus> {
  const stat = readProcessStat(pid);
  if (stat === null || stat.state === "Z") return "ended";
  if (await readPostmasterStatus(context, pid) !== "ready") return null;
  try {
    await context.connections.run("control", "select 1", [], TRY_TIMEOUT_MS);
    return "ready";
  } catch (error) {
    if (isLocked(error)) return "ready";
    if (error instanceof InstanceError && error.code !== "query_failed") {
      return null;
    }
    // The server is still starting. Waiting does not resolve other errors.
    if (
      error instanceof InstanceError &&
      error.sqlState?.startsWith("57P") === true
    ) return null;
    throw error;
  }
}

/** A server that was started and has not answered yet. */
interface LaunchedServer {
  readonly pid: number;
  /** The server log's size at the start. */
  readonly logBytes: number;
}

/** Starts the server as a standby (R25), and resolves when it answers. */
export async function startPostmaster(
  context: InstanceContext,
  options: { readonly timeoutMs?: number } = {},
): Promise<void> {
  const timeoutMs = options.timeoutMs ?? DEFAULT_START_TIMEOUT_MS;
  for (let mends = 0;; mends++) {
    const started = await launchStandby(context, null);
    try {
      return await untilAnswered(context, started, timeoutMs);
    } catch (error) {
      const hasEnded = error instanceof InstanceError &&
        error.code === "start_failed";
      if (!hasEnded || mends === MAX_MENDS) throw error;
      const bad = await findUnreadableLines(context);
      if (bad.length === 0) throw error;
      await disableBadLines(context, bad);
    }
  }
}

/**
 * Starts a server that has shut down cleanly as a primary, without recovery, and resolves when it answers (R42). Only
 * a standby must match the limits in pg_control, so this start also lowers them (T30).
 */
export async function startAsPrimary(
  context: InstanceContext,
  { timeoutMs }: { readonly timeoutMs: number },
): Promise<void> {
  const { dataDir } = context;
  const control = await readControl(dataDir);
  if (typeof control === "string" || control.controlState !== "shut down") {
    throw new InstanceError(
      "not_stopped",
      `PostgreSQL in "${dataDir}" has not shut down cleanly, so it starts only as a standby`,
    );
  }
  const logBytes = await prepareStart(context);
  const { given, above } = withConfiguredLimits(context);
  try {
    await removeIfThere(join(dataDir, "standby.signal"));
    const pid = await launch(context, given, above);
    await untilAnswered(context, { pid, logBytes }, timeoutMs);
  } finally {
    await writeStandbySignal(dataDir);
  }
  await writeParameters(context, dataDir);
}

/** A start with the configured limits, even if those in pg_control and in the files are higher. */
export function withConfiguredLimits(
  { parameters: { current: parameters }, options }: InstanceContext,
): StartOverrides {
  const { major } = options.binaries;
  const limits = [...configuredLimits(parameters, major)];
  return {
    given: { parameters, major, least: new Map() },
    above: new Map(limits.map(([name, value]) => [name, String(value)])),
  };
}

/** Overrides for a single start. */
interface StartOverrides {
  /** Replaces the minimum limits from pg_control. */
  readonly given: UserParameters;
  /** Overrides all other settings. */
  readonly above: ReadonlyMap<string, string>;
}

/** Returns the size of the server's log. */
async function prepareStart(context: InstanceContext): Promise<number> {
  await checkStartable(context);
  await removeStaleFiles(context);
  await writeClosedFiles(context, context.dataDir);
  await removeFillerHistory(context);
  await removeIfThere(join(context.dataDir, "promote"));
  await context.connections.drop();
  return await openLog(context);
}

/** Starts the server as a standby (R25), and waits for nothing. */
export async function launchStandby(
  context: InstanceContext,
  special: StartOverrides | null,
): Promise<LaunchedServer> {
  const logBytes = await prepareStart(context);
  await writeStandbySignal(context.dataDir);
  const given = special?.given ??
    await userParametersFor(context, context.dataDir);
  const pid = await launch(context, given, special?.above ?? new Map());
  return { pid, logBytes };
}

/** Resolves when a server that was started answers. */
export async function untilAnswered(
  context: InstanceContext,
  { pid, logBytes }: LaunchedServer,
  timeoutMs: number,
): Promise<void> {
  const answer = await pollUntil(() => tryOnce(context, pid), {
    clock: context.clock,
    timeoutMs,
    everyMs: INSTANCE_POLL_MS,
  });
  if (answer === "ready") return;
  const log = await logSince(context, logBytes);
  if (answer === "ended") throw await startFailed(context, log);
  throw new InstanceError(
    "timeout",
    `PostgreSQL in "${context.dataDir}" runs but did not answer within ${timeoutMs} ms: wait, or stop it; its log ends with: ${
      lastLines(log)
    }`,
  );
}
