/**
 * Helpers for child processes: start one in its own session, follow its output, and kill it with its descendants.
 *
 * @module
 */
import { existsSync } from "node:fs";
import { getPriority } from "node:os";
import { isOsError, nullIfClosed } from "../errors.ts";
import { cancelReader } from "../streams.ts";
import { type WaitLimits, withTimeout } from "../wait.ts";
import { normalNice } from "./priority.ts";
import { readKernelFile } from "./processes.ts";

/** An absolute path if possible, because a node may run without PATH. */
function findSetsid(): string {
  return ["/usr/bin/setsid", "/bin/setsid"].find((path) => existsSync(path)) ?? "setsid";
}

/** A program and its arguments. */
export interface CommandLine {
  readonly program: string;
  readonly args: readonly string[];
}

/**
 * Builds a command line that runs a program in a new session, without this process's raised priority and capabilities.
 * Deno's `detached` option would fork this process, which blocks its thread for 5 to 50 ms.
 *
 * @throws {Deno.errors.NotFound} If the program is a path that does not exist.
 */
export function inNewSession(
  program: string,
  args: readonly string[],
  { keepsCapabilities = false } = {},
): CommandLine {
  // Fail here: after the spawn, a missing program would show only as an exit code of setsid.
  if (program.includes("/")) Deno.statSync(program);
  const wrappers: string[] = [];

  // The child lowers its own priority, because an unprivileged thread could not raise its priority again afterwards.
  const niceIncrement = normalNice() - getPriority(0);
  if (niceIncrement > 0) wrappers.push("nice", "-n", String(niceIncrement));

  // /proc hides the working directory of a process with capabilities from processes without them, and from access(2). A
  // running PostgreSQL would then be mistaken for a stopped one.
  const hasCapabilities = /^CapAmb:\s*0*[1-9a-f]/m.test(readKernelFile("/proc/thread-self/status") ?? "");
  if (hasCapabilities && !keepsCapabilities) wrappers.push("setpriv", "--ambient-caps=-all");

  return { program: findSetsid(), args: [...wrappers, program, ...args] };
}

/** Kills a child that leads a session, and its children. */
export function killGroup(child: Deno.ChildProcess): void {
  // Kill the child first, because it may not have created its process group yet.
  tryKill(() => child.kill("SIGKILL"));
  tryKill(() => Deno.kill(-child.pid, "SIGKILL"));
}

/** Ignores a target that has exited or belongs to another user. Deno reports an exited child as a `TypeError`. */
function tryKill(kill: () => void): void {
  try {
    kill();
  } catch (error) {
    const expected = [TypeError, Deno.errors.NotFound, Deno.errors.PermissionDenied];
    if (!expected.some((kind) => error instanceof kind) && !isOsError(error)) throw error;
  }
}

/**
 * Streams a child's output, and buffers the part that `keep` returns. A grandchild, such as a shared ssh connection,
 * may hold the pipe open forever, so the wait for EOF is bounded: at its timeout, `text()` returns the output so far.
 *
 * @param keep Receives the whole buffer after each chunk, and returns what to retain, such as its last lines.
 */
export function followText(
  stream: ReadableStream<Uint8Array>,
  keep: (text: string) => string,
): AsyncDisposable & { text(limits: WaitLimits): Promise<string> } {
  const reader = stream.getReader();
  const decoder = new TextDecoder();
  let text = "";
  const readToEnd = async (): Promise<void> => {
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      text = keep(text + decoder.decode(value, { stream: true }));
    }
  };
  const reading = readToEnd().catch(nullIfClosed);
  return {
    text: (limits) => withTimeout(reading, limits).then(() => text.trim()),
    [Symbol.asyncDispose]: () => cancelReader(reader),
  };
}
