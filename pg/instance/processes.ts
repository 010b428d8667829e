import {
  type Clock,
  cwdOf,
  listPids,
  readCommandLine,
  withNormalPriority,
} from "../../base/mod.ts";
import { InstanceError } from "./errors.ts";

/** More output than this of one command is cut off at the front. */
const MAX_OUTPUT_CHARS = 256 * 1024;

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
export interface CommandOptions {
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
