import {
  type Clock,
  cwdOf,
  inOwnSession,
  killGroup,
  messageOf,
  nullIfClosed,
  pidsIn,
  pollUntil,
  readCommandLine,
  readKernelFile,
  readProcessStat,
  sendSignal,
  systemClock,
  withTimeout,
} from "../../../base/mod.ts";
import { InstanceError, type InstanceErrorCode } from "./errors.ts";

/** Runs programs, finds a server's processes in /proc, and waits for them. */

/** An instance works on real processes, so it always has the real clock. */
export const CLOCK: Clock = systemClock();
/** The default interval at which PostgreSQL is polled. */
export const INSTANCE_POLL_MS = 5;
/** How long a killed process may take to exit; it may be blocked in I/O. */
export const KILL_TIMEOUT_MS = 10_000;
/** Only this much of the end of a command's output is kept. */
export const MAX_OUTPUT_CHARS = 256 * 1024;
/** A client's title has its address. The rest of it, role and database, can be chosen to look like a helper's. */
export const CLIENT_ADDRESS = /\(\d+\)|\[local\]/;

/** A backend that waits for a lock on a catalog before its session has begun. */
const LOCKED_LOGIN = /(?:\(\d+\)|\[local\]) (?:authentication|startup) waiting$/;
const MAX_LINES = 8;

/** The names under which the server runs. `postmaster` is a link to `postgres` before PostgreSQL 16. */
export const SERVER_PROGRAMS = ["postgres", "postmaster"];
/** The programs that write to a data directory. Clients such as psql do not count. */
const DATA_PROGRAMS = [...SERVER_PROGRAMS, "pg_rewind", "pg_resetwal", "pg_checksums", "pg_upgrade", "initdb"];

/** The environment variables passed to children. None configures libpq or PostgreSQL. */
const PASSED_ON = ["PATH", "TZ", "LD_LIBRARY_PATH", "RES_OPTIONS", "PG_OOM_ADJUST_FILE", "PG_OOM_ADJUST_VALUE"];

/**
 * Further variables that the operator has named. Like the environment itself, they apply to the whole process: a
 * preloaded library needs them in every server, including those of a configuration check, a restore and an upgrade.
 */
let extraVariables: readonly string[] = [];

export interface Timeout {
  readonly timeoutMs: number;
}

/** Calls `read` until it returns something other than null. Returns null at the timeout. */
export function pollFor<T>(
  timeoutMs: number,
  read: () => T | null | Promise<T | null>,
  everyMs = INSTANCE_POLL_MS,
): Promise<T | null> {
  return pollUntil(read, { clock: CLOCK, timeoutMs, everyMs });
}

/** Returns whether a condition came true in time. */
export async function holdsWithin(
  timeoutMs: number,
  holds: () => boolean | Promise<boolean>,
  everyMs?: number,
): Promise<boolean> {
  return await pollFor(timeoutMs, async () => await holds() || null, everyMs) ?? false;
}

/** Waits for a promise. Returns null at the timeout. */
export function settleWithin<T>(timeoutMs: number, promise: Promise<T>): Promise<{ readonly value: T } | null> {
  return withTimeout(promise, { clock: CLOCK, timeoutMs });
}

/** PostgreSQL's arguments for settings. */
export function settingFlags(settings: Iterable<readonly [string, string | number]>): string[] {
  return [...settings].flatMap(([name, value]) => ["-c", `${name}=${value}`]);
}

/** The title or arguments of a process. */
export function titleOf(pid: number): string {
  return readCommandLine(pid).join(" ").trim();
}

/** The kernel records the name at exec. Unlike /proc/PID/exe, it stays when the binary is replaced or renamed. */
function isDataProgram(pid: number): boolean {
  return DATA_PROGRAMS.includes(readKernelFile(`/proc/${pid}/comm`)?.trim() ?? "");
}

/** Whether a process runs one of PostgreSQL's programs in a data directory (R23). */
export function isPostgresIn(pid: number, dataDir: string): boolean {
  return cwdOf(pid) === dataDir && isDataProgram(pid);
}

/** Lists the processes that run one of PostgreSQL's programs in a data directory (R23). */
export function postgresPidsIn(dataDir: string): number[] {
  return pidsIn(dataDir).filter(isDataProgram);
}

/** Kills the processes in a directory and waits for their exit. The default, all of them, is for staging directories. */
export async function killProcessesIn(directory: string, list = pidsIn): Promise<void> {
  for (const pid of list(directory)) sendSignal(pid, "SIGKILL");
  await holdsWithin(KILL_TIMEOUT_MS, () => list(directory).length === 0);
}

/** Sets which further variables of this process's environment its children receive. */
export function passEnvironment(names: readonly string[]): void {
  extraVariables = names;
}

export function childEnvironment(): Record<string, string> {
  const env: Record<string, string> = { LC_ALL: "C", HOME: "/" };
  for (const name of [...PASSED_ON, ...extraVariables]) {
    const value = Deno.env.get(name);
    if (value !== undefined) env[name] = value;
  }
  return env;
}

export interface CommandOptions extends Timeout {
  readonly stdin?: string;
  /** Its working directory; `/` by default. */
  readonly directory?: string;
  readonly env?: Readonly<Record<string, string>>;
  readonly signal?: AbortSignal | undefined;
  /** Receives standard error as it arrives. */
  readonly onError?: (text: string) => void;
}

/** How a command ended. */
export interface SubprocessResult {
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}

/** Returns the end of what a command has printed. */
export async function collectOutput(
  stream: ReadableStream<BufferSource>,
  seen?: (text: string) => void,
): Promise<string> {
  let text = "";
  for await (const piece of stream.pipeThrough(new TextDecoderStream())) {
    seen?.(piece);
    text = (text + piece).slice(-MAX_OUTPUT_CHARS);
  }
  return text;
}

/** Writes a text and closes the pipe. If the child has exited without reading it, its exit code tells why. */
export async function feed(writer: WritableStreamDefaultWriter<Uint8Array>, text: string): Promise<void> {
  await writer.write(new TextEncoder().encode(text)).then(() => writer.close()).catch(nullIfClosed);
}

/**
 * Runs a command as the instance's user, with a deadline after which it is killed.
 *
 * @throws {InstanceError} When it does not run, or not end in time, or was aborted.
 */
export async function runCommand(
  path: string,
  args: readonly string[],
  options: CommandOptions,
): Promise<SubprocessResult> {
  const { timeoutMs, signal } = options;
  const child = spawnCommand(path, args, options);
  let failure: InstanceError | null = null;
  const kill = (code: InstanceErrorCode, why: string): void => {
    failure ??= new InstanceError(code, `"${path}" ${why}`);
    killGroup(child);
  };
  const timer = CLOCK.after(
    timeoutMs,
    () => kill("timeout", `did not end within ${timeoutMs} ms and was killed: check the disk and the machine's load`),
  );
  const abort = (): void => kill("aborted", "was aborted");
  signal?.addEventListener("abort", abort);
  if (signal?.aborted) abort();
  try {
    const [, stdout, stderr, { code }] = await Promise.all([
      feed(child.stdin.getWriter(), options.stdin ?? ""),
      collectOutput(child.stdout),
      collectOutput(child.stderr, options.onError),
      child.status,
    ]);
    if (failure) throw failure;
    return { code, stdout, stderr };
  } finally {
    timer.cancel();
    signal?.removeEventListener("abort", abort);
  }
}

/** Starts a command with pipes for its input and output. */
export function spawnCommand(
  path: string,
  args: readonly string[],
  options: Pick<CommandOptions, "directory" | "env">,
): Deno.ChildProcess {
  try {
    const line = inOwnSession(path, args);
    return new Deno.Command(line.program, {
      args: [...line.args],
      cwd: options.directory ?? "/",
      clearEnv: true,
      env: { ...childEnvironment(), ...options.env },
      stdin: "piped",
      stdout: "piped",
      stderr: "piped",
    }).spawn();
  } catch (error) {
    throw new InstanceError(
      "no_binaries",
      `"${path}" cannot be run: ${messageOf(error)}. Install PostgreSQL's server package, or set bin_dir`,
    );
  }
}

/** A process of the server. Its title tells what it does, even when every query blocks (R37). */
interface TitledProcess {
  readonly pid: number;
  readonly title: string;
}

/** Lists the processes of the server in a data directory. */
export function listTitles(dataDir: string): TitledProcess[] {
  return pidsIn(dataDir).map((pid) => ({ pid, title: titleOf(pid) }));
}

export function helpersAmong(processes: readonly TitledProcess[], kind: "startup" | "walreceiver"): TitledProcess[] {
  const pattern = new RegExp(`^postgres: (?:.*: )?${kind}(?: |$)`);
  return processes.filter(({ title }) => pattern.test(title) && !CLIENT_ADDRESS.test(title));
}

/** The postmaster's children that serve a client, or are too young to have a title. */
export function clientsOf(dataDir: string, postmaster: number): TitledProcess[] {
  return listTitles(dataDir).filter(({ pid, title }) =>
    (CLIENT_ADDRESS.test(title) || !title.startsWith("postgres: ")) && readProcessStat(pid)?.parent === postmaster
  );
}

/** Whether a login of a role to a database waits for a lock. */
export function isLoginLocked(dataDir: string, user: string, database: string): boolean {
  return listTitles(dataDir).some(({ title }) => title.includes(` ${user} ${database} `) && LOCKED_LOGIN.test(title));
}

/**
 * Tracks the processes of PostgreSQL's programs in the data directory (R23). Scanning /proc is expensive, so it is
 * repeated only when all known ones have exited.
 */
export class Occupants {
  #seen: number[] = [];
  #areKilled = false;

  constructor(private readonly dataDir: string) {}

  isAny(): boolean {
    for (let last = this.#seen.at(-1); last !== undefined; last = this.#seen.at(-1)) {
      if (isPostgresIn(last, this.dataDir)) return true;
      this.#seen.pop();
    }
    this.#seen = postgresPidsIn(this.dataDir);
    this.#areKilled = false;
    return this.#seen.length > 0;
  }

  /** Kills those not yet killed. Returns whether any remain. */
  kill(): boolean {
    if (!this.#areKilled) {
      this.#seen = postgresPidsIn(this.dataDir);
      // A subscription's worker that saw the postmaster die would confirm rows that no standby has (T40).
      for (const pid of this.#seen) sendSignal(pid, "SIGSTOP");
      for (const pid of this.#seen) {
        // Like PostgreSQL, also signal the process group, which holds a running archive_command or COPY PROGRAM.
        sendSignal(-pid, "SIGKILL");
        sendSignal(pid, "SIGKILL");
      }
      this.#areKilled = true;
    }
    return this.isAny();
  }
}

/** Joins the last lines of a text into one. */
export function lastLines(text: string): string {
  const lines = text.trim().split("\n").map((line) => line.trim());
  return lines.slice(-MAX_LINES).join(" | ");
}

/** The error lines of a command's output, or else its last lines. */
export function faultLines(text: string): string {
  const lines = text.split("\n").filter((line) => /\b(ERROR|FATAL|PANIC|error|DETAIL|HINT): /.test(line));
  return lastLines(lines.length > 0 ? lines.join("\n") : text);
}

/** Says why a command failed. */
export function commandFailed(what: string, result: SubprocessResult, wayOut: string): InstanceError {
  const said = faultLines(`${result.stdout}\n${result.stderr}`);
  if (/No space left on device|Disk quota exceeded/.test(said)) {
    return new InstanceError("disk_full", `${what} found no space left: free some, or use a larger disk (${said})`);
  }
  return new InstanceError("command_failed", `${what} failed: ${said}. ${wayOut}`);
}
