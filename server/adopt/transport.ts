/** Carries a step to a member and its answer back. Each step is a process of its own, because it may give up root. */
import * as v from "valibot";
import { messageOf, ownCommand, sendSignal } from "../../base/mod.ts";
import { collectOutput, feed, settleWithin, spawnCommand } from "../../pg/instance/mod.ts";
import { MEMBER_WAIT_MS } from "./machine.ts";
import { type AdoptionMember, STEP_MESSAGES, type StepInput, type StepName, type StepOutput } from "./messages.ts";

const STEP_TIMEOUT_MS = 2 * MEMBER_WAIT_MS;
const AS_CALLER = "exec pgraft adopt-step";
const AS_ROOT = `[ "$(id -u)" = 0 ] && ${AS_CALLER}; exec sudo -n pgraft adopt-step`;
/** SSH must never prompt, and must detect a dead member within seconds. */
const SSH_OPTIONS = ["BatchMode=yes", "ConnectTimeout=10", "ServerAliveInterval=5"].flatMap((option) => ["-o", option]);
const ANSWER = v.object({ error: v.optional(v.string()), output: v.optional(v.unknown()) });

export const STEP_REQUEST = v.object({
  version: v.string(),
  directory: v.string(),
  step: v.string(),
  input: v.unknown(),
});
/** A step that waits for the operator writes this to standard error when it is ready. */
export const READY_MARK = "pgraft:ready\n";

/** Runs a step on a member, or with null on this machine. An error names the member. */
export type RunMemberStep = <N extends StepName>(
  member: AdoptionMember | null,
  step: N,
  input: StepInput<N>,
  onReady?: () => void,
) => Promise<StepOutput<N>>;

/** The way to the members. */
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

function commandFor(host: string | null, { ssh, needsRoot }: TransportOptions): string[] {
  const line = needsRoot ? AS_ROOT : AS_CALLER;
  if (host !== null) return [`exec ${ssh} "$@"`, "sh", ...SSH_OPTIONS, host, line];
  return needsRoot && Deno.uid() !== 0 ? [line] : ['exec "$@"', "sh", ...ownCommand(), "adopt-step"];
}

/** The process of one step. It loads the program, and then waits for its request. It ends if this process does. */
class StepProcess {
  hasEnded = false;
  readonly #child: Deno.ChildProcess;
  readonly #ended: Promise<[stdout: string, stderr: string, Deno.CommandStatus]>;
  #onReady: (() => void) | undefined;

  constructor(command: readonly string[]) {
    // Ctrl-C does not reach the child, so a step that has begun runs to its end.
    this.#child = spawnCommand("sh", ["-c", ...command], { env: Deno.env.toObject(), directory: Deno.cwd() });
    let said = "";
    const hear = (text: string): void => {
      said = said.slice(1 - READY_MARK.length) + text;
      if (said.includes(READY_MARK)) this.#onReady?.();
    };
    const { stdout, stderr, status } = this.#child;
    this.#ended = Promise.all([collectOutput(stdout), collectOutput(stderr, hear), status]).finally(() =>
      this.hasEnded = true
    );
  }

  async send(request: unknown, onReady?: () => void): Promise<unknown> {
    this.#onReady = onReady;
    const answering = feed(this.#child.stdin.getWriter(), JSON.stringify(request)).then(() => this.#ended);
    const ended = await settleWithin(STEP_TIMEOUT_MS, answering);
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
    const { error, output } = v.parse(ANSWER, JSON.parse(last));
    if (error !== undefined) throw new Error(error);
    return output;
  }
}

/** Runs steps through SSH, and directly for a member whose address this machine has. */
export function connectMembers(options: TransportOptions): MemberSteps {
  const { version, directory } = options;
  const own = new Set([Deno.hostname(), ...Deno.networkInterfaces().map(({ address }) => address)]);
  const hostOf = (member: AdoptionMember | null): string | null =>
    member === null || own.has(member.host) ? null : member.host;
  const waiting = new Map<string, StepProcess>();
  return {
    warmUp: (member, step) =>
      void waiting.set(`${hostOf(member)} ${step}`, new StepProcess(commandFor(hostOf(member), options))),
    ask: async (member, step, input, onReady) => {
      const key = `${hostOf(member)} ${step}`;
      const warm = waiting.get(key);
      waiting.delete(key);
      try {
        const process = warm?.hasEnded === false ? warm : new StepProcess(commandFor(hostOf(member), options));
        return v.parse(STEP_MESSAGES[step][1], await process.send({ version, directory, step, input }, onReady));
      } catch (cause) {
        throw member === null ? cause : new Error(`${member.name}: ${messageOf(cause)}`, { cause });
      }
    },
  };
}

/** Waits for all members, also if some fail, and throws with a line for each failure. */
export async function fromAllMembers<T>(asked: readonly Promise<T>[]): Promise<T[]> {
  const failures = (await Promise.allSettled(asked)).flatMap((one) =>
    one.status === "rejected" ? [messageOf(one.reason)] : []
  );
  if (failures.length > 0) throw new Error(failures.join("\n"));
  return await Promise.all(asked);
}
