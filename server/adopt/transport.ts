/**
 * Runs adoption steps on the members, locally or through SSH. Each step is a separate `pgraft adopt-step` process,
 * because it may drop root's privileges. It reads a JSON request from stdin, and prints a JSON response.
 *
 * @module
 */
import * as v from "valibot";
import { messageOf, ownCommand, sendSignal } from "../../base/mod.ts";
import { collectOutput, feed, settleWithin, spawnCommand } from "../../pg/instance/mod.ts";
import {
  type AdoptionMember,
  MEMBER_WAIT_MS,
  STEP_MESSAGES,
  type StepInput,
  type StepName,
  type StepOutput,
} from "./messages.ts";

const STEP_TIMEOUT_MS = 2 * MEMBER_WAIT_MS;
const AS_CALLER = "exec pgraft adopt-step";
const AS_ROOT = `[ "$(id -u)" = 0 ] && ${AS_CALLER}; exec sudo -n pgraft adopt-step`;
/** SSH must never prompt, and must detect a dead member within seconds. */
const SSH_OPTIONS = ["BatchMode=yes", "ConnectTimeout=10", "ServerAliveInterval=5"].flatMap((option) => ["-o", option]);
const STEP_RESPONSE = v.object({ error: v.optional(v.string()), output: v.optional(v.unknown()) });

export const STEP_REQUEST = v.object({
  version: v.string(),
  directory: v.string(),
  step: v.string(),
  input: v.unknown(),
});
/** A step that waits for the operator writes this to standard error when it is ready. */
export const READY_MARK = "pgraft:ready\n";

/** Runs a step on a member, or on this machine if `member` is null. An error names the member. */
export type RunMemberStep = <N extends StepName>(
  member: AdoptionMember | null,
  step: N,
  input: StepInput<N>,
  onReady?: () => void,
) => Promise<StepOutput<N>>;

/** The coordinator's transport to the members. */
export interface MemberSteps {
  readonly ask: RunMemberStep;
  /** Starts the process of a step ahead of time, so that clients wait neither for SSH nor for the program to load. */
  warmUp(member: AdoptionMember | null, step: StepName): void;
}

/** How the members are reached. */
interface TransportOptions {
  readonly ssh: string;
  readonly version: string;
  /** The configuration directory, the same on all members. */
  readonly directory: string;
  /** Whether the steps must run as root. */
  readonly needsRoot: boolean;
}

/** Returns the arguments of `sh -c` that start a step's process on `host`, or on this machine if it is null. */
function commandFor(host: string | null, { ssh, needsRoot }: TransportOptions): string[] {
  const line = needsRoot ? AS_ROOT : AS_CALLER;
  if (host !== null) return [`exec ${ssh} "$@"`, "sh", ...SSH_OPTIONS, host, line];
  if (needsRoot && Deno.uid() !== 0) return [line];
  return ['exec "$@"', "sh", ...ownCommand(), "adopt-step"];
}

/** The process of one step. It loads the program and waits for its request, or exits when its stdin is closed. */
class StepProcess {
  hasEnded = false;
  readonly #child: Deno.ChildProcess;
  readonly #ended: Promise<[stdout: string, stderr: string, Deno.CommandStatus]>;
  #onReady: (() => void) | undefined;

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
      this.hasEnded = true;
    });
  }

  /** Sends the request, and returns the step's output. May be called only once. */
  async send(request: unknown, onReady?: () => void): Promise<unknown> {
    this.#onReady = onReady;
    const exchange = feed(this.#child.stdin.getWriter(), JSON.stringify(request)).then(() => this.#ended);
    const ended = await settleWithin(STEP_TIMEOUT_MS, exchange);
    if (ended === null) {
      sendSignal(-this.#child.pid, "SIGKILL");
      throw new Error(`A step did not end within ${STEP_TIMEOUT_MS / 1000} s: check the disk and the machine's load`);
    }

    const [stdout, stderr, { code }] = ended.value;
    // A login script may print something first.
    const last = stdout.trim().split("\n").at(-1) ?? "";
    if (code !== 0 || !last.startsWith("{")) {
      const why = stderr.trim().replaceAll(/\s+/g, " ") || `exit code ${code}`;
      throw new Error(
        `It cannot be asked (${why}). It needs pgraft, and root or sudo without a password, or else --dir`,
      );
    }
    const { error, output } = v.parse(STEP_RESPONSE, JSON.parse(last));
    if (error !== undefined) throw new Error(error);
    return output;
  }
}

/** Runs steps through SSH, and directly for a member whose address this machine has. */
export function connectMembers(options: TransportOptions): MemberSteps {
  const { version, directory } = options;
  const localHosts = new Set([Deno.hostname(), ...Deno.networkInterfaces().map(({ address }) => address)]);
  const hostOf = (member: AdoptionMember | null): string | null =>
    member === null || localHosts.has(member.host) ? null : member.host;
  const warmProcesses = new Map<string, StepProcess>();
  return {
    warmUp: (member, step) => {
      const host = hostOf(member);
      warmProcesses.set(`${host} ${step}`, new StepProcess(commandFor(host, options)));
    },
    ask: async (member, step, input, onReady) => {
      const key = `${hostOf(member)} ${step}`;
      const warm = warmProcesses.get(key);
      warmProcesses.delete(key);
      try {
        const process = warm?.hasEnded === false ? warm : new StepProcess(commandFor(hostOf(member), options));
        const output = await process.send({ version, directory, step, input }, onReady);
        return v.parse(STEP_MESSAGES[step].output, output);
      } catch (cause) {
        throw member === null ? cause : new Error(`${member.name}: ${messageOf(cause)}`, { cause });
      }
    },
  };
}

/** Like `Promise.all`, but waits for every member even if some fail, and throws with a line for each failure. */
export async function fromAllMembers<T>(steps: readonly Promise<T>[]): Promise<T[]> {
  const results = await Promise.allSettled(steps);
  const failures = results.filter((result) => result.status === "rejected").map(({ reason }) => messageOf(reason));
  if (failures.length > 0) throw new Error(failures.join("\n"));
  return await Promise.all(steps);
}
