/**
 * The coordinator's end of one `pgraft adopt-step` process. The process reads a JSON request from stdin, and prints a
 * JSON response as the last line of stdout. `member/step_request.ts` is the other end.
 *
 * @module
 */
import * as v from "valibot";
import { sendSignal } from "../../base/mod.ts";
import { collectOutput, feed, settleWithin, spawnCommand } from "../../pg/instance/mod.ts";
import { MEMBER_WAIT_MS } from "./messages.ts";

/** Longer than a wait on the member, so that the member's more specific error normally arrives first. */
const STEP_TIMEOUT_MS = 2 * MEMBER_WAIT_MS;
const STEP_RESPONSE = v.object({ error: v.optional(v.string()), output: v.optional(v.unknown()) });

/** A request: the coordinator's version, the configuration directory, and the step's name and input. */
export const STEP_REQUEST = v.object({
  version: v.string(),
  directory: v.string(),
  step: v.string(),
  input: v.unknown(),
});
/** A step that waits for the operator writes this to standard error when it is ready. */
export const READY_MARK = "pgraft:ready\n";

/** The process of one step. It loads the program and waits for its request, or exits when its stdin is closed. */
export class StepProcess {
  #hasEnded = false;
  readonly #child: Deno.ChildProcess;
  readonly #ended: Promise<[stdout: string, stderr: string, Deno.CommandStatus]>;
  #onReady: (() => void) | undefined;

  /** @param command The arguments of `sh -c`: a script, optionally followed by `$0` and its parameters. */
  constructor(command: readonly string[]) {
    // Ctrl-C does not reach the child, so a step that has begun runs to its end.
    this.#child = spawnCommand("sh", ["-c", ...command], { env: Deno.env.toObject(), directory: Deno.cwd() });

    // The mark may be split across chunks, so keep the end of the previous one.
    let tail = "";
    const onStderr = (text: string): void => {
      tail = tail.slice(1 - READY_MARK.length) + text;
      if (tail.includes(READY_MARK)) this.#onReady?.();
    };
    const { stdout, stderr, status } = this.#child;
    this.#ended = Promise.all([collectOutput(stdout), collectOutput(stderr, onStderr), status]).finally(() => {
      this.#hasEnded = true;
    });
  }

  /** Whether the process has exited, which it may do before any request if SSH loses its connection. */
  get hasEnded(): boolean {
    return this.#hasEnded;
  }

  /** Sends the request, and returns the step's output. May be called only once. */
  async send(request: unknown, onReady?: () => void): Promise<unknown> {
    this.#onReady = onReady;
    const exchange = feed(this.#child.stdin.getWriter(), JSON.stringify(request)).then(() => this.#ended);
    const ended = await settleWithin(STEP_TIMEOUT_MS, exchange);
    if (ended === null) {
      // The negative PID addresses the whole process group.
      sendSignal(-this.#child.pid, "SIGKILL");
      throw new Error(
        `An adoption step timed out after ${STEP_TIMEOUT_MS / 1000} s. Check the disk and the load on the host`,
      );
    }

    const [stdout, stderr, status] = ended.value;
    // A login script may print something first.
    const last = stdout.trim().split("\n").at(-1) ?? "";
    // A step reports its own failure in the response. No response means that SSH, sudo or the program failed.
    const hasResponded = status.code === 0 && last.startsWith("{");
    if (!hasResponded) {
      const why = stderr.trim().replaceAll(/\s+/g, " ") || `exit code ${status.code}`;
      throw new Error(
        `Could not run pgraft on the host (${why}). ` +
          "pgraft must be installed there, and requires root or passwordless sudo unless you use --dir",
      );
    }
    const { error, output } = v.parse(STEP_RESPONSE, JSON.parse(last));
    if (error !== undefined) throw new Error(error);
    return output;
  }
}
