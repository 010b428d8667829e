import { basename } from "node:path";
import * as v from "valibot";
import { messageOf, pollUntil, systemClock } from "../../../base/mod.ts";
import { runCommand } from "../../../pg/instance/mod.ts";
import { nodeAccount, type ValidConfig } from "../../members/host_checks.ts";
import type { LoadConfigResult } from "../../platform/config/load.ts";
import { becomeUser } from "../../platform/os/user.ts";

/** The limit for one program or one wait on a member. A checkpoint takes longest. */
export const MEMBER_WAIT_MS = 300_000;
const POLL_MS = 100;
const TEXTS = v.record(v.string(), v.string());
const LINES = v.pipe(v.array(v.string()), v.readonly());
const IMPORTED = v.object({ settings: TEXTS, notes: LINES });
/** The name of a host or a unit becomes an argument, so it must not look like an option. */
const WORD = v.pipe(v.string(), v.regex(/^[\w:][\w.:@\\-]*$/));
const MEMBER = v.object({ name: v.string(), host: WORD });

const PLAN = v.object({
  id: v.string(),
  primary: MEMBER,
  standbys: v.array(MEMBER),
  /** The arguments of each `pgraft ctl nodes tags`. */
  tags: v.array(LINES),
});

const PATRONI = v.object({ service: WORD, file: v.string(), user: v.string(), isEnabled: v.boolean() });

/** What each member keeps of an attempt, so that another process can undo or finish it. */
export const TAKEOVER_RECORD = v.object({ plan: PLAN, name: v.string(), patroni: PATRONI });

const CHECKPOINT = v.object({ systemId: v.string(), timeline: v.number(), checkpointLsn: v.number() });

/** The primary's machine records one decision for each attempt: roll back, or roll forward from this checkpoint. */
export const TAKEOVER_DECISION = v.union([v.literal("back"), CHECKPOINT]);

const ATTEMPT = v.object({ id: v.string() });
const AT_END = v.object({ id: v.string(), end: CHECKPOINT });
const DONE = v.void();

/** Runs a program and returns its output. Throws if it fails. */
export async function runOnMember(
  program: string,
  args: readonly string[],
  env: Readonly<Record<string, string>> = {},
): Promise<string> {
  // env(1) reports a missing program like any other failure.
  const { code, stdout, stderr } = await runCommand("env", [program, ...args], { timeoutMs: MEMBER_WAIT_MS, env });
  if (code === 0) return stdout.trim();
  throw new Error(`${basename(program)} failed: ${stderr.trim().replaceAll(/\s+/g, " ")}`);
}

/** Waits until a condition holds. An error counts as "not yet", and the last one is reported. */
export async function waitOnMember(
  what: string,
  holds: () => Promise<boolean>,
  timeoutMs = MEMBER_WAIT_MS,
): Promise<void> {
  let why = "";
  const look = (): Promise<true | null> =>
    holds().then((isSo) => isSo || null, (error) => {
      why = ` (${messageOf(error)})`;
      return null;
    });
  if (await pollUntil(look, { clock: systemClock(), timeoutMs, everyMs: POLL_MS })) return;
  throw new Error(`Waited ${timeoutMs / 1000} s in vain for ${what}${why}`);
}

/** Drops root privileges for the rest of this step. */
export function continueAs(user: string): void {
  becomeUser(nodeAccount(user), { lowPorts: false });
  Deno.chdir("/");
}

/** Returns a configuration, or throws its errors. */
export function requireValidConfig(loaded: LoadConfigResult): ValidConfig {
  if (loaded.ok) return loaded;
  throw new Error(loaded.errors.map(({ message }) => message).join("; "));
}

const SURVEY = v.object({
  name: v.string(),
  patroni: PATRONI,
  /** The cluster, as this member's Patroni sees it. */
  members: v.array(MEMBER),
  isPrimary: v.boolean(),
  systemId: v.string(),
  node: IMPORTED,
  parameters: IMPORTED,
  hba: IMPORTED,
  tags: TEXTS,
  problems: LINES,
});

/** The input and the output of each step. */
export const STEP_MESSAGES = {
  survey: [v.object({ service: v.nullable(WORD) }), SURVEY],
  check: [v.object({ settings: TEXTS }), DONE],
  meet: [v.object({ id: v.string(), settings: TEXTS }), DONE],
  prepare: [v.object({ record: TAKEOVER_RECORD, config: IMPORTED, secret: v.string() }), DONE],
  pause: [ATTEMPT, DONE],
  confirmPause: [ATTEMPT, DONE],
  stopPatroni: [ATTEMPT, DONE],
  stopPrimary: [ATTEMPT, CHECKPOINT],
  stopStandby: [AT_END, DONE],
  decide: [v.object({ id: v.string(), wanted: v.nullable(TAKEOVER_DECISION) }), v.nullable(TAKEOVER_DECISION)],
  keepStandby: [AT_END, DONE],
  start: [ATTEMPT, DONE],
  awaitOpen: [ATTEMPT, DONE],
  tidy: [ATTEMPT, DONE],
  recall: [v.null(), v.nullable(TAKEOVER_RECORD)],
  restore: [ATTEMPT, DONE],
  resume: [ATTEMPT, DONE],
  forget: [ATTEMPT, DONE],
} as const;

export type StepName = keyof typeof STEP_MESSAGES;
/** What a step is given. */
export type StepInput<N extends StepName> = v.InferOutput<typeof STEP_MESSAGES[N][0]>;
/** What a step returns. */
export type StepOutput<N extends StepName> = v.InferOutput<typeof STEP_MESSAGES[N][1]>;
/** A member of Patroni's cluster. */
export type TakeoverMember = v.InferOutput<typeof MEMBER>;
/** The part of an attempt that is the same on all members. */
export type TakeoverPlan = v.InferOutput<typeof PLAN>;
/** See {@linkcode TAKEOVER_RECORD}. */
export type TakeoverRecord = v.InferOutput<typeof TAKEOVER_RECORD>;
/** How Patroni runs on one machine. */
export type PatroniService = v.InferOutput<typeof PATRONI>;
/** What one member has found. */
export type MemberSurvey = v.InferOutput<typeof SURVEY>;
