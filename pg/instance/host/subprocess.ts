/**
 * Runs external programs. Each runs in its own session, so that a timeout or an abort can kill it together with its
 * children.
 *
 * @module
 */
import { inNewSession, killGroup, messageOf, nullIfClosed } from "../../../base/mod.ts";
import { childEnvironment } from "./environment.ts";
import { InstanceError, type InstanceErrorCode } from "./errors.ts";
import { CLOCK, type Timeout } from "./polling.ts";

/** Only this much of the end of a command's output is kept. */
export const MAX_OUTPUT_CHARS = 256 * 1024;

export interface CommandOptions extends Timeout {
  readonly stdin?: string;
  /** Its working directory; `/` by default. */
  readonly directory?: string;
  /** Added to `childEnvironment()`. The rest of this process's environment is not inherited. */
  readonly env?: Readonly<Record<string, string>>;
  readonly signal?: AbortSignal | undefined;
  /** Receives standard error as it arrives. */
  readonly onStderr?: (text: string) => void;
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
  // The first reason for killing the child. It is thrown only after the child has exited and its pipes have closed.
  let failure: InstanceError | null = null;
  const kill = (code: InstanceErrorCode, why: string): void => {
    failure ??= new InstanceError(code, `"${path}" ${why}`);
    killGroup(child);
  };
  const timer = CLOCK.after(
    timeoutMs,
    () => kill("timeout", `timed out after ${timeoutMs} ms and was killed. Check the disk and the system load`),
  );
  const abort = (): void => kill("aborted", "was aborted");
  signal?.addEventListener("abort", abort);
  // The event does not fire for a signal that was already aborted.
  if (signal?.aborted) abort();
  try {
    // Serve all pipes concurrently, because the child blocks if any one of them is full.
    const [, stdout, stderr, { code }] = await Promise.all([
      feed(child.stdin.getWriter(), options.stdin ?? ""),
      collectOutput(child.stdout),
      collectOutput(child.stderr, options.onStderr),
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
      `Could not execute "${path}": ${messageOf(error)}. Install the PostgreSQL server package, or set bin_dir`,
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
