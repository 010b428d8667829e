import * as v from "valibot";
import { messageOf, systemClock } from "../../base/mod.ts";
import { runCommand } from "../../pg/instance/mod.ts";
import { MEMBER_WAIT_MS } from "./machine.ts";
import {
  STEP_MESSAGES,
  type StepInput,
  type StepName,
  type StepOutput,
  type TakeoverMember,
} from "./messages.ts";
import { MEMBER_STEPS } from "./steps.ts";

/** Runs a step on a member, or with null on this machine. An error names the member. */
export type RunMemberStep = <N extends StepName>(
  member: TakeoverMember | null,
  step: N,
  input: StepInput<N>,
) => Promise<StepOutput<N>>;

const STEP_TIMEOUT_MS = 2 * MEMBER_WAIT_MS;
const AS_ROOT =
  '[ "$(id -u)" = 0 ] && exec pgraft adopt-step; exec sudo -n pgraft adopt-step';
/** No question may wait for an answer, and a dead member must show within seconds. */
const SSH_OPTIONS = [
  "BatchMode=yes",
  "ConnectTimeout=10",
  "ServerAliveInterval=5",
].flatMap((option) => ["-o", option]);
const REQUEST = v.object({
  version: v.string(),
  step: v.string(),
  input: v.unknown(),
});
const ANSWER = v.object({
  error: v.optional(v.string()),
  output: v.optional(v.unknown()),
});

/** How to reach the members. */
interface SshOptions {
  /** The command, as a shell reads it. */
  readonly ssh: string;
  readonly version: string;
}

async function send(
  host: string | null,
  ssh: string,
  request: unknown,
): Promise<unknown> {
  const line = host === null
    ? [AS_ROOT]
    : [`exec ${ssh} "$@"`, "sh", ...SSH_OPTIONS, host, AS_ROOT];
  // Ctrl-C does not reach the child, so a step that has begun ends.
  const { code, stdout, stderr } = await runCommand("sh", ["-c", ...line], {
    clock: systemClock(),
    timeoutMs: STEP_TIMEOUT_MS,
    stdin: JSON.stringify(request),
    env: Deno.env.toObject(),
    directory: Deno.cwd(),
  });
  // A login script may print something first.
  const last = stdout.trim().split("\n").at(-1) ?? "";
  if (code !== 0 || !last.startsWith("{")) {
    const said = stderr.trim().replaceAll(/\s+/g, " ") || `exit code ${code}`;
    throw new Error(
      `It cannot be asked (${said}). It needs pgraft, and root or sudo without a password`,
    );
  }
  const { error, output } = v.parse(ANSWER, JSON.parse(last));
  if (error !== undefined) throw new Error(error);
  return output;
}

/** Runs steps through SSH, and directly for a member whose address this machine has. */
export function askOverSsh({ ssh, version }: SshOptions): RunMemberStep {
  const own = new Set([
    Deno.hostname(),
    ...Deno.networkInterfaces().map(({ address }) => address),
  ]);
  return async (member, step, input) => {
    const host = member === null || own.has(member.host) ? null : member.host;
    try {
      return v.parse(
        STEP_MESSAGES[step][1],
        await send(host, ssh, { version, step, input }),
      );
    } catch (cause) {
      throw new Error(
        `${member?.name ?? "This machine"}: ${messageOf(cause)}`,
        { cause },
      );
    }
  };
}

/** Waits for all members, also if some fail, and throws with a line for each failure. */
export async function fromAllMembers<T>(
  asked: readonly Promise<T>[],
): Promise<T[]> {
  const failures = (await Promise.allSettled(asked)).flatMap((one) =>
    one.status === "rejected" ? [messageOf(one.reason)] : []
  );
  if (failures.length > 0) throw new Error(failures.join("\n"));
  return await Promise.all(asked);
}

function isStepName(name: string): name is StepName {
  return Object.hasOwn(STEP_MESSAGES, name);
}

function runStep<N extends StepName>(
  step: N,
  input: unknown,
): Promise<StepOutput<N>> {
  return MEMBER_STEPS[step](v.parse(STEP_MESSAGES[step][0], input));
}

/** Runs the step that {@linkcode askOverSsh} has sent, and returns the line to answer with. */
export async function answerStep(
  request: string,
  ownVersion: string,
): Promise<string> {
  try {
    const { version, step, input } = v.parse(REQUEST, JSON.parse(request));
    if (version !== ownVersion || !isStepName(step)) {
      throw new Error(
        `It has pgraft ${ownVersion}: install ${version} on all members`,
      );
    }
    return JSON.stringify({ output: await runStep(step, input) });
  } catch (error) {
    return JSON.stringify({ error: messageOf(error) });
  }
}
