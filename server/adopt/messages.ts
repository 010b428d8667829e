import * as v from "valibot";

const TEXTS = v.record(v.string(), v.string());
const LINES = v.pipe(v.array(v.string()), v.readonly());
const IMPORTED = v.object({ settings: TEXTS, notes: LINES });
/** The name of a host or a unit becomes an argument, and must not pass for an option. */
const WORD = v.pipe(v.string(), v.regex(/^[\w:][\w.:@\\-]*$/));
const MEMBER = v.object({ name: v.string(), host: WORD });
const CHECKPOINT = v.object({
  systemId: v.string(),
  timeline: v.number(),
  checkpointLsn: v.number(),
});
const PATRONI = v.object({
  service: WORD,
  file: v.string(),
  user: v.string(),
  isEnabled: v.boolean(),
});
const PLAN = v.object({
  id: v.string(),
  primary: MEMBER,
  standbys: v.array(MEMBER),
  /** The arguments of each `pgraft ctl tags`. */
  tags: v.array(LINES),
});

/** What each member keeps of an attempt, so that another process can undo or finish it. */
export const TAKEOVER_RECORD = v.object({
  plan: PLAN,
  name: v.string(),
  patroni: PATRONI,
});
/** The primary's machine keeps one decision for each attempt: back, or forward from this checkpoint. */
export const TAKEOVER_DECISION = v.union([v.literal("back"), CHECKPOINT]);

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

const ATTEMPT = v.object({ id: v.string() });
const AT_END = v.object({ id: v.string(), end: CHECKPOINT });
const DONE = v.void();

/** The input and the output of each step. */
export const STEP_MESSAGES = {
  survey: [v.object({ service: v.nullable(WORD) }), SURVEY],
  check: [v.object({ settings: TEXTS }), DONE],
  meet: [v.object({ id: v.string(), settings: TEXTS }), DONE],
  prepare: [
    v.object({
      record: TAKEOVER_RECORD,
      config: IMPORTED,
      secret: v.string(),
    }),
    DONE,
  ],
  pause: [ATTEMPT, DONE],
  confirmPause: [ATTEMPT, DONE],
  stopPatroni: [ATTEMPT, DONE],
  stopPrimary: [ATTEMPT, CHECKPOINT],
  stopStandby: [AT_END, DONE],
  decide: [
    v.object({ id: v.string(), wanted: v.nullable(TAKEOVER_DECISION) }),
    v.nullable(TAKEOVER_DECISION),
  ],
  keepStandby: [AT_END, DONE],
  start: [ATTEMPT, DONE],
  awaitOpen: [ATTEMPT, DONE],
  tidy: [ATTEMPT, DONE],
  recall: [v.null(), v.nullable(TAKEOVER_RECORD)],
  restore: [ATTEMPT, DONE],
  resume: [ATTEMPT, DONE],
  forget: [ATTEMPT, DONE],
} as const;

/** The name of a step. */
export type StepName = keyof typeof STEP_MESSAGES;
/** What a step is given. */
export type StepInput<N extends StepName> = v.InferOutput<
  typeof STEP_MESSAGES[N][0]
>;
/** What a step returns. */
export type StepOutput<N extends StepName> = v.InferOutput<
  typeof STEP_MESSAGES[N][1]
>;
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
