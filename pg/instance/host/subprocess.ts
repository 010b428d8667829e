/**
 * Runs external programs with a timeout and a minimal environment, and turns their failures into errors. They run in
 * the C locale, because some outcomes can be told apart only by the text of their messages.
 *
 * @module
 */
import { inNewSession, killGroup, messageOf, nullIfClosed } from "../../../base/mod.ts";
import { InstanceError, type InstanceErrorCode } from "./errors.ts";
import { CLOCK, type Timeout } from "./polling.ts";

/** Only this much of the end of a command's output is kept. */
export const MAX_OUTPUT_CHARS = 256 * 1024;
/** How many lines of output an error message quotes. */
const MAX_LINES = 8;
/** The environment variables passed to children. None configures libpq or PostgreSQL. */
const INHERITED_VARIABLES = [
  "PATH",
  "TZ",
  "LD_LIBRARY_PATH",
  "RES_OPTIONS",
  "PG_OOM_ADJUST_FILE",
  "PG_OOM_ADJUST_VALUE",
];
/**
 * Further variables that the operator has named. Like the environment itself, they apply to the whole process: a
 * preloaded library needs them in every server, including those of a configuration check, a restore and an upgrade.
 */
let extraVariables: readonly string[] = [];

/** Sets which further variables of this process's environment its children receive. */
export function passEnvironment(names: readonly string[]): void {
  extraVariables = names;
}

/** The complete default environment of a child process. */
export function childEnvironment(): Record<string, string> {
  const env: Record<string, string> = { LC_ALL: "C", HOME: "/" };
  for (const name of [...INHERITED_VARIABLES, ...extraVariables]) {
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

/**
 * Runs a command to completion. A nonzero exit code is a result, not an error.
 *
 * @throws {InstanceError} If it cannot be started, times out or is aborted. In the last two cases it is killed.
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
    const line = inNewSession(path, args);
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

/** Reads a stream to its end, and returns its last `MAX_OUTPUT_CHARS` characters. */
export async function collectOutput(
  stream: ReadableStream<BufferSource>,
  onText?: (text: string) => void,
): Promise<string> {
  let text = "";
  for await (const chunk of stream.pipeThrough(new TextDecoderStream())) {
    onText?.(chunk);
    text = (text + chunk).slice(-MAX_OUTPUT_CHARS);
  }
  return text;
}

/** Writes a text and closes the pipe. If the child has exited without reading it, its exit code tells why. */
export async function feed(writer: WritableStreamDefaultWriter<Uint8Array>, text: string): Promise<void> {
  await writer.write(new TextEncoder().encode(text)).then(() => writer.close()).catch(nullIfClosed);
}

/** Converts settings to `-c name=value` arguments of `postgres`. */
export function settingFlags(settings: Iterable<readonly [string, string | number]>): string[] {
  return [...settings].flatMap(([name, value]) => ["-c", `${name}=${value}`]);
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

/** Builds the error for a failed command. The exit code does not reveal a full disk, so the output is searched. */
export function commandFailed(what: string, result: SubprocessResult, hint: string): InstanceError {
  const output = faultLines(`${result.stdout}\n${result.stderr}`);
  if (/No space left on device|Disk quota exceeded/.test(output)) {
    return new InstanceError("disk_full", `${what} found no space left: free some, or use a larger disk (${output})`);
  }
  return new InstanceError("command_failed", `${what} failed: ${output}. ${hint}`);
}
