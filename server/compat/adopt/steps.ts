import * as v from "valibot";
import { formatHostPort, messageOf, systemClock } from "../../../base/mod.ts";
import { runCommand } from "../../../pg/instance/mod.ts";
import { checkHost, checkPortsAvailable } from "../../members/host_checks.ts";
import { loadConfiguration } from "../../platform/config/load.ts";
import { loadSettingTexts } from "../../platform/config/report.ts";
import { readFileIfThere } from "../../platform/config/secret_file.ts";
import {
  awaitFirstBarrier,
  confirmPatroniPause,
  keepPatroniStandby,
  pausePatroni,
  restorePatroni,
  resumePatroni,
  stopPatroniPrimary,
  stopPatroniStandby,
  tidyAfterPatroni,
} from "./changes.ts";
import {
  continueAs,
  MEMBER_WAIT_MS,
  requireValidConfig,
  STEP_MESSAGES,
  type StepInput,
  type StepName,
  type StepOutput,
  type TakeoverMember,
  type TakeoverRecord,
  waitOnMember,
} from "./machine.ts";
import { disablePatroni, enableOwnService } from "./patroni.ts";
import {
  checkMember,
  decideOnce,
  loadWrittenConfig,
  lockTakeoverRecord,
  readTakeoverRecord,
  removeTakeoverFiles,
  surveyMember,
  writeTakeoverFiles,
} from "./survey.ts";

const MEET_TIMEOUT_MS = 30_000;
const CALL_TIMEOUT_MS = 3000;
const STEP_TIMEOUT_MS = 2 * MEMBER_WAIT_MS;
const AS_ROOT =
  '[ "$(id -u)" = 0 ] && exec pgraft adopt-step; exec sudo -n pgraft adopt-step';
const REQUEST = v.object({
  version: v.string(),
  step: v.string(),
  input: v.unknown(),
});
const ANSWER = v.object({
  error: v.optional(v.string()),
  output: v.optional(v.unknown()),
});

type Attempt = { readonly id: string };
type Work<I, O> = (record: TakeoverRecord, input: I) => Promise<O>;

async function withRecord<O>(
  { id }: Attempt,
  run: (record: TakeoverRecord | null) => Promise<O>,
): Promise<O> {
  using _lock = await lockTakeoverRecord();
  const record = await readTakeoverRecord();
  return await run(record?.plan.id === id ? record : null);
}

/** A step forward must not arrive late, after this member has gone back. */
function forward<I extends Attempt, O>(
  work: Work<I, O>,
): (input: I) => Promise<O> {
  return (input) =>
    withRecord(input, async (record) => {
      if (
        record === null || await decideOnce(null) === "back"
      ) throw new Error("This attempt was undone");
      return await work(record, input);
    });
}

/** There is nothing to undo on a member that the attempt has not reached. */
function back(work: Work<Attempt, void>): (input: Attempt) => Promise<void> {
  return (input) =>
    withRecord(input, async (record) => {
      if (record === null) return;
      if (await decideOnce("back") !== "back") {
        throw new Error("The last step has begun, so there is no way back");
      }
      await work(record, input);
    });
}

/** What each step does on a member. */
const MEMBER_STEPS: {
  readonly [N in StepName]: (input: StepInput<N>) => Promise<StepOutput<N>>;
} = {
  survey: surveyMember,
  check: checkMember,
  meet: meetMembers,
  prepare: async (input) => {
    await writeTakeoverFiles(input);
    const written = await loadConfiguration({
      args: [],
      env: {},
      readFile: readFileIfThere,
    });
    requireValidConfig(
      await checkHost(requireValidConfig(written), { withSecrets: true }),
    );
  },
  pause: forward(pausePatroni),
  confirmPause: forward(confirmPatroniPause),
  stopPatroni: forward(async ({ patroni }) => {
    await disablePatroni(patroni);
    checkPortsAvailable(await loadWrittenConfig());
  }),
  stopPrimary: forward(stopPatroniPrimary),
  stopStandby: forward((record, { end }) => stopPatroniStandby(record, end)),
  // The primary's record is written first and removed last, and only by an attempt that went back.
  decide: (input) =>
    withRecord(
      input,
      async (record) =>
        record === null ? "back" : await decideOnce(input.wanted),
    ),
  keepStandby: forward(async (record, { end }) => {
    await decideOnce(end);
    await keepPatroniStandby(record, end);
  }),
  start: forward(enableOwnService),
  awaitOpen: forward(awaitFirstBarrier),
  tidy: forward(tidyAfterPatroni),
  recall: readTakeoverRecord,
  restore: back(restorePatroni),
  resume: back(resumePatroni),
  forget: back(removeTakeoverFiles),
};

/**
 * Proves that all members reach each other on Raft's port, which Patroni did not use. Otherwise a firewall would show
 * only when there is no way back. All members run this at once.
 */
async function meetMembers(
  { id, settings }: StepInput<"meet">,
): Promise<void> {
  const { node, cluster, raft, postgresql } =
    requireValidConfig(await loadSettingTexts(settings)).config;
  continueAs(postgresql.osUser);
  const others = cluster.members.filter((member) => member.id !== node.id);
  const unheard = new Set(others.map((member) => `/${id}/${member.id}`));
  const server = Deno.serve({
    hostname: raft.listen.host,
    port: raft.listen.port,
    onListen: () => {},
  }, (request) => {
    unheard.delete(new URL(request.url).pathname);
    return new Response(`${id}/${node.id}`, {
      headers: { connection: "close" },
    });
  });
  try {
    await Promise.all(others.map((member) => {
      const address = formatHostPort(member.address);
      return waitOnMember(
        `an answer from ${address}; open that port between the members`,
        async () => {
          const response = await fetch(`http://${address}/${id}/${node.id}`, {
            signal: AbortSignal.timeout(CALL_TIMEOUT_MS),
          });
          return await response.text() === `${id}/${member.id}`;
        },
        MEET_TIMEOUT_MS,
      );
    }));
    await waitOnMember(
      `the others to reach port ${raft.listen.port}`,
      () => Promise.resolve(unheard.size === 0),
      MEET_TIMEOUT_MS,
    );
  } finally {
    await server.shutdown();
  }
}

/** Runs a step on a member, or with null on this machine. An error names the member. */
export type RunMemberStep = <N extends StepName>(
  member: TakeoverMember | null,
  step: N,
  input: StepInput<N>,
) => Promise<StepOutput<N>>;

/** No question may wait for an answer, and a dead member must show within seconds. */
const SSH_OPTIONS = [
  "BatchMode=yes",
  "ConnectTimeout=10",
  "ServerAliveInterval=5",
].flatMap((option) => ["-o", option]);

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
