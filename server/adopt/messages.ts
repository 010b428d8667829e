/** What `pgraft adopt` and the steps on the members tell each other, and what the members keep of it. */
import * as v from "valibot";

export const TEXTS = v.record(v.string(), v.string());
export const LINES = v.pipe(v.array(v.string()), v.readonly());
const IMPORTED = v.object({ settings: TEXTS, notes: LINES });
/** The name of a host or a unit becomes an argument, so it must not look like an option. */
const WORD = v.pipe(v.string(), v.regex(/^[\w:][\w.:@\\-]*$/));
const MEMBER = v.object({ name: v.string(), host: WORD });

const PATRONI = v.object({ kind: v.literal("patroni"), service: WORD, file: v.string(), isEnabled: v.boolean() });

const LOCAL_SERVER = v.object({
  kind: v.literal("local"),
  /** Null if it was started by hand. */
  unit: v.nullable(v.object({ service: WORD, isEnabled: v.boolean() })),
  /** Debian's start.conf. */
  startFile: v.nullable(v.object({ path: v.string(), text: v.string() })),
  /** Without a unit, the way back starts the server with these arguments and this log. */
  args: LINES,
  logFile: v.string(),
  /** libpq's keywords. */
  connection: TEXTS,
});

const REMOTE_SERVER = v.object({
  kind: v.literal("remote"),
  /** libpq's keywords, without the password. */
  connection: TEXTS,
  /** The slot that this member streams through. */
  slot: v.string(),
  tablespaces: LINES,
});

const SOURCE = v.variant("kind", [PATRONI, LOCAL_SERVER, REMOTE_SERVER]);

const PLAN = v.object({
  id: v.string(),
  source: v.picklist(["patroni", "local", "remote"]),
  primary: MEMBER,
  standbys: v.array(MEMBER),
  systemId: v.string(),
  timeline: v.number(),
  /** The arguments of each `pgraft ctl nodes tags`. */
  tags: v.array(LINES),
  /** The operator's settings, and the differences that were accepted. A cut-over needs them again. */
  given: TEXTS,
  accepted: LINES,
});

/** What each member keeps of an attempt, so that another process can undo or finish it. */
export const ADOPTION_RECORD = v.object({ plan: PLAN, name: v.string(), user: v.string(), source: SOURCE });

const CHECKPOINT = v.object({ systemId: v.string(), timeline: v.number(), checkpointLsn: v.number() });

/** The primary's machine records the decision of an attempt: go back, or go forward from this checkpoint. */
export const ADOPTION_DECISION = v.union([v.literal("back"), CHECKPOINT]);

/** With a null version the locale only has to exist. An empty one is compared: the library tells none, as musl. */
export const COLLATION = v.object({ provider: v.string(), locale: v.string(), version: v.nullable(v.string()) });

export const TABLESPACES = v.array(v.object({ location: v.string(), bytes: v.number() }));
export const SLOTS = v.array(v.object({ name: v.string(), isLogical: v.boolean(), isActive: v.boolean() }));

/** What a copy of the database needs of its machine. */
const NEEDS = v.object({
  major: v.number(),
  architecture: v.string(),
  bytes: v.number(),
  libraries: LINES,
  collations: v.array(COLLATION),
  tablespaces: TABLESPACES,
});

/** What a running server says about itself. */
const SERVER_FACTS = v.object({
  systemId: v.string(),
  timeline: v.number(),
  isPrimary: v.boolean(),
  superuser: v.string(),
  /** The value in force and PostgreSQL's default, for each parameter. */
  running: v.record(v.string(), v.object({ value: v.string(), byDefault: v.string(), isPending: v.boolean() })),
  /** What its files, its command line and its environment set. */
  parameters: TEXTS,
  hba: v.string(),
  ident: v.string(),
  slots: SLOTS,
  senders: v.number(),
  /** Some of the unlogged tables and sequences. */
  unlogged: LINES,
  needs: NEEDS,
  problems: LINES,
});

const SURVEY = v.object({
  name: v.string(),
  user: v.string(),
  source: SOURCE,
  server: SERVER_FACTS,
  /** The node's settings that follow from the source. */
  node: IMPORTED,
  /** The cluster as this member's Patroni sees it, and this member's tags. Empty for a single server. */
  members: v.array(MEMBER),
  tags: TEXTS,
  problems: LINES,
});

const PASSWORD = v.nullable(v.string());

const SURVEY_REQUEST = v.variant("kind", [
  v.object({ kind: v.literal("here"), service: v.nullable(WORD), given: TEXTS, password: PASSWORD }),
  /** With `attempt`, the password is the one that the member keeps. */
  v.object({
    kind: v.literal("remote"),
    connection: TEXTS,
    given: TEXTS,
    password: PASSWORD,
    attempt: v.nullable(v.string()),
  }),
]);

const CHECK_REQUEST = v.object({
  settings: TEXTS,
  source: SOURCE,
  server: SERVER_FACTS,
  password: PASSWORD,
  isPrepared: v.boolean(),
});

/** What a member has found about its own machine. */
const MACHINE_FACTS = v.object({
  addresses: LINES,
  routerAddress: v.string(),
  hasPublicSocket: v.boolean(),
  problems: LINES,
});

const PROGRESS = v.variant("kind", [
  v.object({ kind: v.literal("copying"), bytes: v.number(), totalBytes: v.number() }),
  v.object({ kind: v.literal("streaming"), lagBytes: v.number() }),
  /** The copy runs, and replays its own WAL or can't reach the source. */
  v.object({ kind: v.literal("starting"), log: v.string() }),
  v.object({ kind: v.literal("stopped"), log: v.string() }),
]);

const ATTEMPT = v.object({ id: v.string() });
const AT_END = v.object({ id: v.string(), end: CHECKPOINT });
/** `isVouched` says that the operator has read the position from the stopped source. */
const AT_SOURCE_END = v.object({ id: v.string(), end: CHECKPOINT, isVouched: v.boolean() });
const DONE = v.void();

/** The input and the output of each step. */
export const STEP_MESSAGES = {
  survey: [SURVEY_REQUEST, SURVEY],
  check: [CHECK_REQUEST, MACHINE_FACTS],
  meet: [v.object({ id: v.string(), settings: TEXTS }), DONE],
  prepare: [v.object({ record: ADOPTION_RECORD, config: IMPORTED, secret: v.string(), password: PASSWORD }), DONE],
  // Patroni
  pause: [ATTEMPT, DONE],
  confirmPause: [ATTEMPT, DONE],
  stopPatroni: [ATTEMPT, DONE],
  stopPrimary: [ATTEMPT, CHECKPOINT],
  stopStandby: [AT_END, DONE],
  restorePatroni: [ATTEMPT, DONE],
  resume: [ATTEMPT, DONE],
  // The server on this machine
  stopServer: [ATTEMPT, CHECKPOINT],
  requireAlone: [ATTEMPT, DONE],
  releaseServer: [ATTEMPT, DONE],
  restoreServer: [ATTEMPT, DONE],
  // A server elsewhere
  follow: [ATTEMPT, DONE],
  progress: [ATTEMPT, PROGRESS],
  configure: [v.object({ id: v.string(), config: IMPORTED }), DONE],
  checkpoint: [ATTEMPT, DONE],
  awaitShutdown: [ATTEMPT, CHECKPOINT],
  stopCopy: [AT_SOURCE_END, DONE],
  requireSourceDown: [AT_SOURCE_END, DONE],
  requireSource: [ATTEMPT, DONE],
  removeCopy: [ATTEMPT, DONE],
  // All sources
  decide: [v.object({ id: v.string(), wanted: v.nullable(ADOPTION_DECISION) }), v.nullable(ADOPTION_DECISION)],
  keepData: [AT_END, DONE],
  start: [AT_END, v.object({ isService: v.boolean() })],
  awaitOpen: [ATTEMPT, DONE],
  tidy: [ATTEMPT, v.object({ tokens: LINES })],
  recall: [v.null(), v.nullable(ADOPTION_RECORD)],
  clear: [ATTEMPT, DONE],
  forget: [ATTEMPT, DONE],
} as const;

export type StepName = keyof typeof STEP_MESSAGES;
/** What a step is given. */
export type StepInput<N extends StepName> = v.InferOutput<typeof STEP_MESSAGES[N][0]>;
/** What a step returns. */
export type StepOutput<N extends StepName> = v.InferOutput<typeof STEP_MESSAGES[N][1]>;
/** A machine that becomes a member. */
export type AdoptionMember = v.InferOutput<typeof MEMBER>;
/** The part of an attempt that is the same on all members. */
export type AdoptionPlan = v.InferOutput<typeof PLAN>;
/** See {@linkcode ADOPTION_RECORD}. */
export type AdoptionRecord = v.InferOutput<typeof ADOPTION_RECORD>;
/** Where one member has its data from. */
export type Source = v.InferOutput<typeof SOURCE>;
export type SourceOf<K extends Source["kind"]> = Extract<Source, { kind: K }>;
/** See {@linkcode SERVER_FACTS}. */
export type ServerFacts = v.InferOutput<typeof SERVER_FACTS>;
/** What one member has found about the source. */
export type MemberSurvey = v.InferOutput<typeof SURVEY>;
