import {
  type Clock,
  cwdOf,
  listPids,
  readCommandLine,
  readProcessStat,
  sendSignal,
  withNormalPriority,
} from "../../base/mod.ts";
import { InstanceError } from "./errors.ts";

/** More output than this of one command is cut off at the front. */
const MAX_OUTPUT_CHARS = 256 * 1024;
/** A client's title has its address. The rest of it, role and database, may read like a helper's. */
export const CLIENT_ADDRESS = /\(\d+\)|\[local\]/;

/** A backend that waits for a lock on a catalog before its session has begun. */
const LOCKED_LOGIN =
  /(?:\(\d+\)|\[local\]) (?:authentication|startup) waiting$/;
const MAX_LINES = 8;

/** The environment variables passed to children. None configures libpq or PostgreSQL. */
const PASSED_ON = [
  "PATH",
  "TZ",
  "LD_LIBRARY_PATH",
  "RES_OPTIONS",
  "PG_OOM_ADJUST_FILE",
  "PG_OOM_ADJUST_VALUE",
];

/** R23: the processes that have their working directory in the data directory. */
export function pidsIn(dataDir: string): number[] {
  return listPids().filter((pid) => cwdOf(pid) === dataDir);
}

/** The title or arguments of a process. */
export function titleOf(pid: number): string {
  return readCommandLine(pid).join(" ").trim();
}

/** The environment of children. */
export function childEnvironment(): Record<string, string> {
  const env: Record<string, string> = { LC_ALL: "C", HOME: "/" };
  for (const name of PASSED_ON) {
    const value = Deno.env.get(name);
    if (value !== undefined) env[name] = value;
  }
  return env;
}

/** How to run a command. */
interface CommandOptions {
  readonly clock: Clock;
  readonly timeoutMs: number;
  readonly stdin?: string;
  /**
   * Its working directory.
   *
   * @default {"/"}
   */
  readonly directory?: string;
  readonly env?: Readonly<Record<string, string>>;
  readonly signal?: AbortSignal;
  /** Sees what arrives on standard output. */
  readonly onOutput?: (text: string) => void;
  /** Sees what arrives on standard error. */
  readonly onError?: (text: string) => void;
}

/** How a command ended. */
export interface SubprocessResult {
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}

async function collect(
  stream: ReadableStream<Uint8Array>,
  seen: ((text: string) => void) | undefined,
): Promise<string> {
  let text = "";
  for await (
    const piece of stream.pipeThrough(
      new TextDecoderStream() as ReadableWritablePair<string, Uint8Array>,
    )
  ) {
    seen?.(piece);
    text = (text + piece).slice(-MAX_OUTPUT_CHARS);
  }
  return text;
}

async function feed(
  stream: WritableStream<Uint8Array>,
  text: string,
): Promise<void> {
  const writer = stream.getWriter();
  try {
    await writer.write(new TextEncoder().encode(text));
    await writer.close();
  } catch {
    // It ended without reading everything; its exit code says why.
  }
}

/**
 * Runs a command as the instance's user, with a deadline after which it is killed.
 *
 * @param path The program.
 * @param args Its arguments; never a password, which everybody could read in the process list.
 * @param options How to run it.
 * @returns The exit code and the tail of the output.
 * @throws {InstanceError} When it does not run, or not end in time, or was aborted.
 */
export async function runCommand(
  path: string,
  args: readonly string[],
  options: CommandOptions,
): Promise<SubprocessResult> {
  const child = spawnCommand(path, args, options);
  let end: "timeout" | "aborted" | null = null;
  const stop = (why: "timeout" | "aborted"): void => {
    end ??= why;
    killChild(child);
  };
  const timer = options.clock.after(options.timeoutMs, () => stop("timeout"));
  const abort = (): void => stop("aborted");
  options.signal?.addEventListener("abort", abort);
  if (options.signal?.aborted === true) abort();
  try {
    const fed = feed(child.stdin, options.stdin ?? "");
    const [stdout, stderr, { code }] = await Promise.all([
      collect(child.stdout, options.onOutput),
      collect(child.stderr, options.onError),
      child.status,
      fed,
    ]);
    if (end !== null) throw ended(path, end, options.timeoutMs);
    return { code, stdout, stderr };
  } finally {
    timer.cancel();
    options.signal?.removeEventListener("abort", abort);
  }
}

/** Starts a command with pipes for its input and output. */
export function spawnCommand(
  path: string,
  args: readonly string[],
  options: Pick<CommandOptions, "directory" | "env">,
): Deno.ChildProcess {
  try {
    const line = withNormalPriority(path, args);
    return new Deno.Command(line.program, {
      args: [...line.args],
      cwd: options.directory ?? "/",
      clearEnv: true,
      env: { ...childEnvironment(), ...options.env },
      stdin: "piped",
      stdout: "piped",
      stderr: "piped",
      // A separate process group, so that its children, such as pg_basebackup's, are killed with it.
      detached: true,
    }).spawn();
  } catch (error) {
    const why = error instanceof Error ? error.message : String(error);
    throw new InstanceError(
      "no_binaries",
      `"${path}" cannot be run: ${why}. Install PostgreSQL's server package, or set bin_dir`,
    );
  }
}

function killChild(child: Deno.ChildProcess): void {
  try {
    Deno.kill(-child.pid, "SIGKILL");
  } catch {
    // It has ended by itself.
  }
}

function ended(
  path: string,
  why: "timeout" | "aborted",
  timeoutMs: number,
): InstanceError {
  return why === "aborted"
    ? new InstanceError("aborted", `"${path}" was aborted`)
    : new InstanceError(
      "timeout",
      `"${path}" did not end within ${timeoutMs} ms and was killed: check the disk and the machine's load`,
    );
}

// What the titles of a server's processes tell. They are there when every query blocks (R37).

/** A process of the server. */
interface TitledProcess {
  readonly pid: number;
  readonly title: string;
}

/** Lists the processes of the server in a data directory. */
export function listTitles(dataDir: string): TitledProcess[] {
  return pidsIn(dataDir).map((pid) => ({ pid, title: titleOf(pid) }));
}

/** The helper processes of one kind. */
export function helpersAmong(
  processes: readonly TitledProcess[],
  kind: "startup" | "walreceiver",
): TitledProcess[] {
  const pattern = new RegExp(`^postgres: (?:.*: )?${kind}(?: |$)`);
  return processes.filter(({ title }) =>
    pattern.test(title) && !CLIENT_ADDRESS.test(title)
  );
}

/** The postmaster's children that serve a client, or are too young to have a title. */
export function clientsOf(
  dataDir: string,
  postmaster: number,
): TitledProcess[] {
  return listTitles(dataDir).filter(({ pid, title }) =>
    (CLIENT_ADDRESS.test(title) || !title.startsWith("postgres: ")) &&
    readProcessStat(pid)?.parent === postmaster
  );
}

/** Whether a login of a role to a database waits for a lock. */
export function isLoginLocked(
  dataDir: string,
  user: string,
  database: string,
): boolean {
  return listTitles(dataDir).some(({ title }) =>
    title.includes(` ${user} ${database} `) && LOCKED_LOGIN.test(title)
  );
}

/**
 * Tracks the processes whose working directory is the data directory (R23). Scanning /proc is expensive, so it is
 * repeated only when all known ones have exited.
 */
export interface DataDirProcesses {
  /** Whether any such process exists. */
  isAny(): boolean;
  /** Kills those not yet killed. Returns whether any remain. */
  kill(): boolean;
}

/** Creates the tracker for a data directory. */
export function createDataDirProcesses(dataDir: string): DataDirProcesses {
  let seen: number[] = [];
  let areKilled = false;

  function lookAtAll(): void {
    seen = pidsIn(dataDir);
    areKilled = false;
  }

  function isAny(): boolean {
    for (let last = seen.at(-1); last !== undefined; last = seen.at(-1)) {
      if (cwdOf(last) === dataDir) return true;
      seen.pop();
    }
    lookAtAll();
    return seen.length > 0;
  }

  function kill(): boolean {
    if (!areKilled) {
      lookAtAll();
      for (const pid of seen) sendSignal(pid, "SIGKILL");
      areKilled = true;
    }
    return isAny();
  }

  return { isAny, kill };
}

/** Joins the last lines of a text into one. */
export function lastLines(text: string): string {
  const lines = text.trim().split("\n").map((line) => line.trim());
  return lines.slice(-MAX_LINES).join(" | ");
}

/** The error lines of a command's output, or else its last lines. */
export function faultLines(text: string): string {
  const lines = text.split("\n").filter((line) =>
    /\b(ERROR|FATAL|PANIC|error|DETAIL|HINT): /.test(line)
  );
  return lastLines(lines.length > 0 ? lines.join("\n") : text);
}

/** Says why a command failed. */
export function commandFailed(
  what: string,
  result: SubprocessResult,
  wayOut: string,
): InstanceError {
  const said = faultLines(`${result.stdout}\n${result.stderr}`);
  if (/No space left on device|Disk quota exceeded/.test(said)) {
    return new InstanceError(
      "disk_full",
      `${what} found no space left: free some, or use a larger disk (${said})`,
    );
  }
  return new InstanceError(
    "command_failed",
    `${what} failed: ${said}. ${wayOut}`,
  );
}
