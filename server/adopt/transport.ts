/**
 * Runs adoption steps on the members, locally or through SSH. Each step is a separate process, because it may drop
 * root's privileges.
 *
 * @module
 */
import * as v from "valibot";
import { messageOf, ownCommand } from "../../base/mod.ts";
import { type AdoptionMember, STEP_MESSAGES, type StepInput, type StepName, type StepOutput } from "./messages.ts";
import { StepProcess } from "./step_process.ts";

const AS_CALLER = "exec pgraft adopt-step";
const AS_ROOT = `[ "$(id -u)" = 0 ] && ${AS_CALLER}; exec sudo -n pgraft adopt-step`;
/** SSH must never prompt, and must detect a dead member within seconds. */
const SSH_OPTIONS = ["BatchMode=yes", "ConnectTimeout=10", "ServerAliveInterval=5"].flatMap((option) => ["-o", option]);

/**
 * Runs a step on a member, whose name then prefixes any error, or on this machine if `member` is null. `onReady` is
 * called when a step that waits for the operator has begun to wait.
 */
export type RunMemberStep = <N extends StepName>(
  member: AdoptionMember | null,
  step: N,
  input: StepInput<N>,
  onReady?: () => void,
) => Promise<StepOutput<N>>;

/** The coordinator's transport to the members. */
export interface MemberSteps {
  readonly runStep: RunMemberStep;
  /** Starts the process of a step ahead of time, so that clients wait neither for SSH nor for the program to load. */
  warmUp(member: AdoptionMember | null, step: StepName): void;
}

/** How the members are reached. */
interface TransportOptions {
  /** The SSH command. A shell interprets it, so it may include options. */
  readonly ssh: string;
  /** The coordinator's version of pgraft, which is sent with each request. */
  readonly version: string;
  /** The configuration directory, the same on all members. */
  readonly directory: string;
  /** Whether the steps must run as root. */
  readonly needsRoot: boolean;
}

/** Returns the arguments of `sh -c` that start a step's process on `host`, or on this machine if it is null. */
function commandFor(host: string | null, { ssh, needsRoot }: TransportOptions): string[] {
  const line = needsRoot ? AS_ROOT : AS_CALLER;
  // Another machine. "sh" fills `$0`, and the remaining arguments reach SSH without being parsed again.
  if (host !== null) return [`exec ${ssh} "$@"`, "sh", ...SSH_OPTIONS, host, line];
  // This machine, through sudo.
  if (needsRoot && Deno.uid() !== 0) return [line];
  // This machine, with the privileges and the executable of this process.
  return ['exec "$@"', "sh", ...ownCommand(), "adopt-step"];
}

/** Runs steps through SSH, and directly for a member whose address this machine has. */
export function connectMembers(options: TransportOptions): MemberSteps {
  const { version, directory } = options;
  const localHosts = new Set([Deno.hostname(), ...Deno.networkInterfaces().map(({ address }) => address)]);
  const hostOf = (member: AdoptionMember | null): string | null =>
    member === null || localHosts.has(member.host) ? null : member.host;
  // Each of these serves one request. An unused one exits when this process does, because its stdin closes.
  const warmProcesses = new Map<string, StepProcess>();
  const keyOf = (member: AdoptionMember | null, step: StepName): string => `${hostOf(member)} ${step}`;
  const spawn = (member: AdoptionMember | null): StepProcess => new StepProcess(commandFor(hostOf(member), options));

  return {
    warmUp: (member, step) => {
      warmProcesses.set(keyOf(member, step), spawn(member));
    },
    runStep: async (member, step, input, onReady) => {
      const key = keyOf(member, step);
      const warm = warmProcesses.get(key);
      warmProcesses.delete(key);
      try {
        // A process that ended while it waited has received no request, so it is safe to replace.
        const process = warm && !warm.hasEnded ? warm : spawn(member);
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
