/**
 * The protocol between `pgraft adopt` and the members: each step's input and output, and the records that a member
 * persists. Both sides validate against these schemas. Start with {@linkcode STEP_MESSAGES}.
 *
 * The source is the server or Patroni cluster being adopted. An attempt is one run of the adoption, which may span
 * several commands. A step is one request to one future member. The cut-over is the switch from a remote source to its
 * replicas.
 *
 * @module
 */
import * as v from "valibot";

/** The timeout of one program or one wait on a member. A checkpoint takes longest. */
export const MEMBER_WAIT_MS = 300_000;

/** Returns the common prefix of the replication slots that an attempt creates on a remote source. */
export function slotPrefix(attemptId: string): string {
  return `adopt_${attemptId.slice(0, 8)}_`;
}

/** Strings by name, such as settings or libpq keywords. */
export const STRING_MAP = v.record(v.string(), v.string());
export const STRING_LIST = v.pipe(v.array(v.string()), v.readonly());
/** Translated settings, with a note for everything that could not be translated. */
const TRANSLATED_SETTINGS = v.object({ settings: STRING_MAP, notes: STRING_LIST });
/** The name of a host or a unit becomes an argument, so it must not look like an option. */
const SAFE_ARGUMENT = v.pipe(v.string(), v.regex(/^[\w:][\w.:@\\-]*$/));
const MEMBER = v.object({ name: v.string(), host: SAFE_ARGUMENT });

const PATRONI = v.object({
  kind: v.literal("patroni"),
  service: SAFE_ARGUMENT,
  /** The path of patroni.yml. */
  file: v.string(),
  /** Whether the service started at boot. A rollback restores this. */
  isEnabled: v.boolean(),
});

const LOCAL_SERVER = v.object({
  kind: v.literal("local"),
  /** Null if it was started by hand. */
  unit: v.nullable(v.object({ service: SAFE_ARGUMENT, isEnabled: v.boolean() })),
  /** Debian's start.conf. */
  startFile: v.nullable(v.object({ path: v.string(), text: v.string() })),
  /** Without a unit, a rollback starts the server with these arguments and this log file. */
  args: STRING_LIST,
  logFile: v.string(),
  /** libpq's keywords. */
  connection: STRING_MAP,
});

const REMOTE_SERVER = v.object({
  kind: v.literal("remote"),
  /** libpq's keywords, without the password. */
  connection: STRING_MAP,
  /** The slot that this member streams through. */
  slot: v.string(),
  tablespaces: STRING_LIST,
});

const SOURCE = v.variant("kind", [PATRONI, LOCAL_SERVER, REMOTE_SERVER]);

const PLAN = v.object({
  id: v.string(),
  source: v.picklist(["patroni", "local", "remote"]),
  primary: MEMBER,
  standbys: v.array(MEMBER),
  systemId: v.string(),
  timeline: v.number(),
  /** The arguments of each `pgraft ctl node tags`. */
  tags: v.array(STRING_LIST),
  /** The operator's settings, and the differences that were accepted. A cut-over needs them again. */
  overrides: STRING_MAP,
  accepted: STRING_LIST,
});

/** What each member keeps of an attempt, so that another process can undo or finish it. */
export const ADOPTION_RECORD = v.object({ plan: PLAN, name: v.string(), user: v.string(), source: SOURCE });

/** The source's shutdown checkpoint, which is the last record of its WAL. Steps receive it as `end`. */
const CHECKPOINT = v.object({ systemId: v.string(), timeline: v.number(), checkpointLsn: v.number() });

/** The decision to roll an attempt back, as it is stored. */
export const ROLL_BACK = "back";

/** The decision of an attempt: to roll back, or to start pgraft from this shutdown checkpoint. */
export const ADOPTION_DECISION = v.union([v.literal(ROLL_BACK), CHECKPOINT]);

/**
 * A collation that the source uses. With a null version, the locale only has to exist. An empty version is compared
 * like any other: it means that the library reports none, as with musl.
 */
export const COLLATION = v.object({ provider: v.string(), locale: v.string(), version: v.nullable(v.string()) });

export const TABLESPACES = v.array(v.object({ location: v.string(), bytes: v.number() }));
export const SLOTS = v.array(v.object({ name: v.string(), isLogical: v.boolean(), isActive: v.boolean() }));

/** What a physical replica of the database requires of its machine. */
const REQUIREMENTS = v.object({
  major: v.number(),
  architecture: v.string(),
  /** The size of the data directory, without the external tablespaces. */
  bytes: v.number(),
  libraries: STRING_LIST,
  collations: v.array(COLLATION),
  tablespaces: TABLESPACES,
});

/** The configuration and state of a running server. */
const SERVER_FACTS = v.object({
  systemId: v.string(),
  timeline: v.number(),
  isPrimary: v.boolean(),
  superuser: v.string(),
  /** For each parameter: its current value, PostgreSQL's default, and whether a change awaits a restart. */
  running: v.record(v.string(), v.object({ value: v.string(), byDefault: v.string(), isPending: v.boolean() })),
  /** What its files, its command line and its environment set. */
  parameters: STRING_MAP,
  /** The contents of pg_hba.conf and pg_ident.conf. */
  hba: v.string(),
  ident: v.string(),
  slots: SLOTS,
  /** The number of WAL senders. */
  senders: v.number(),
  /** Some of the unlogged tables and sequences. */
  unlogged: STRING_LIST,
  requirements: REQUIREMENTS,
  problems: STRING_LIST,
});

const SOURCE_REPORT = v.object({
  name: v.string(),
  user: v.string(),
  source: SOURCE,
  server: SERVER_FACTS,
  /** The node's settings that follow from the source. */
  node: TRANSLATED_SETTINGS,
  /** The cluster as this member's Patroni sees it, and this member's tags. Empty for a single server. */
  members: v.array(MEMBER),
  tags: STRING_MAP,
  problems: STRING_LIST,
});

const PASSWORD = v.nullable(v.string());

const INSPECT_REQUEST = v.variant("kind", [
  /** A source on this machine. `service` is Patroni's unit, or null to detect it. */
  v.object({ kind: v.literal("here"), service: v.nullable(SAFE_ARGUMENT), overrides: STRING_MAP, password: PASSWORD }),
  /** With `attempt`, the member uses the password that it stored for that attempt. */
  v.object({
    kind: v.literal("remote"),
    connection: STRING_MAP,
    overrides: STRING_MAP,
    password: PASSWORD,
    attempt: v.nullable(v.string()),
  }),
]);

const CHECK_REQUEST = v.object({
  settings: STRING_MAP,
  source: SOURCE,
  server: SERVER_FACTS,
  password: PASSWORD,
  /** Whether the attempt's files exist already, as they do before a cut-over. */
  isPrepared: v.boolean(),
});

/** The result of the preflight checks on one machine. */
const MACHINE_FACTS = v.object({
  addresses: STRING_LIST,
  /** The IP address of the host that this node advertises for PostgreSQL. */
  routerAddress: v.string(),
  /** Whether the node's user can write to the system's directory for PostgreSQL sockets. */
  hasPublicSocket: v.boolean(),
  problems: STRING_LIST,
});

const PROGRESS = v.variant("kind", [
  v.object({ kind: v.literal("copying"), bytes: v.number(), totalBytes: v.number() }),
  v.object({ kind: v.literal("streaming"), lagBytes: v.number() }),
  /** The standby is running, but is still replaying local WAL or cannot reach the source. */
  v.object({ kind: v.literal("starting"), log: v.string() }),
  v.object({ kind: v.literal("stopped"), log: v.string() }),
]);

const ATTEMPT = v.object({ id: v.string() });
const ATTEMPT_AT_CHECKPOINT = v.object({ id: v.string(), end: CHECKPOINT });
/** With `isShutdownConfirmed`, the operator has read the LSN from the stopped source, and so knows that it is down. */
const CUT_OVER_REQUEST = v.object({ id: v.string(), end: CHECKPOINT, isShutdownConfirmed: v.boolean() });
const DONE = v.void();

/** Preflight checks and preparation, for every kind of source. */
const PREPARATION_STEPS = {
  inspectSource: { input: INSPECT_REQUEST, output: SOURCE_REPORT },
  checkMachine: { input: CHECK_REQUEST, output: MACHINE_FACTS },
  checkConnectivity: { input: v.object({ id: v.string(), settings: STRING_MAP }), output: DONE },
  prepare: {
    input: v.object({ record: ADOPTION_RECORD, config: TRANSLATED_SETTINGS, secret: v.string(), password: PASSWORD }),
    output: DONE,
  },
} as const;

/** Stop a Patroni cluster, or restore it in a rollback. */
const PATRONI_STEPS = {
  pausePatroni: { input: ATTEMPT, output: DONE },
  confirmPause: { input: ATTEMPT, output: DONE },
  stopPatroni: { input: ATTEMPT, output: DONE },
  stopPrimary: { input: ATTEMPT, output: CHECKPOINT },
  stopStandby: { input: ATTEMPT_AT_CHECKPOINT, output: DONE },
  restorePatroni: { input: ATTEMPT, output: DONE },
  resumePatroni: { input: ATTEMPT, output: DONE },
} as const;

/** Stop a server on the member's own machine, or restore it in a rollback. */
const LOCAL_SERVER_STEPS = {
  stopServer: { input: ATTEMPT, output: CHECKPOINT },
  requireAlone: { input: ATTEMPT, output: DONE },
  releaseServer: { input: ATTEMPT, output: DONE },
  restoreServer: { input: ATTEMPT, output: DONE },
} as const;

/** Replicate a server on another machine until the cut-over, or remove the replica in a rollback. */
const REMOTE_SERVER_STEPS = {
  startReplica: { input: ATTEMPT, output: DONE },
  progress: { input: ATTEMPT, output: PROGRESS },
  replaceConfig: { input: v.object({ id: v.string(), config: TRANSLATED_SETTINGS }), output: DONE },
  checkpoint: { input: ATTEMPT, output: DONE },
  awaitShutdown: { input: ATTEMPT, output: CHECKPOINT },
  stopReplica: { input: CUT_OVER_REQUEST, output: DONE },
  requireSourceDown: { input: CUT_OVER_REQUEST, output: DONE },
  requireSource: { input: ATTEMPT, output: DONE },
  removeReplica: { input: ATTEMPT, output: DONE },
} as const;

/** Decide the outcome, start pgraft on the data and clean up, for every kind of source. */
const COMPLETION_STEPS = {
  /** Records `wanted` unless there is a decision already, and returns the recorded one. With null, it only reads. */
  decide: {
    input: v.object({ id: v.string(), wanted: v.nullable(ADOPTION_DECISION) }),
    output: v.nullable(ADOPTION_DECISION),
  },
  takeOverData: { input: ATTEMPT_AT_CHECKPOINT, output: DONE },
  start: { input: ATTEMPT_AT_CHECKPOINT, output: v.object({ isService: v.boolean() }) },
  awaitPrimary: { input: ATTEMPT, output: DONE },
  cleanUp: { input: ATTEMPT, output: v.object({ tokens: STRING_LIST }) },
  readRecord: { input: v.null(), output: v.nullable(ADOPTION_RECORD) },
  clearNodeDirectory: { input: ATTEMPT, output: DONE },
  removeRecord: { input: ATTEMPT, output: DONE },
} as const;

/** The input and the output of each step. `member/steps.ts` implements them, and `coordinator/` orders them. */
export const STEP_MESSAGES = {
  ...PREPARATION_STEPS,
  ...PATRONI_STEPS,
  ...LOCAL_SERVER_STEPS,
  ...REMOTE_SERVER_STEPS,
  ...COMPLETION_STEPS,
} as const;

export type StepName = keyof typeof STEP_MESSAGES;
export type StepInput<N extends StepName> = v.InferOutput<typeof STEP_MESSAGES[N]["input"]>;
export type StepOutput<N extends StepName> = v.InferOutput<typeof STEP_MESSAGES[N]["output"]>;
/** A machine that becomes a member. */
export type AdoptionMember = v.InferOutput<typeof MEMBER>;
/** The part of an attempt that is the same on all members. */
export type AdoptionPlan = v.InferOutput<typeof PLAN>;
/** See {@linkcode ADOPTION_RECORD}. */
export type AdoptionRecord = v.InferOutput<typeof ADOPTION_RECORD>;
/** Where a member's data comes from. */
export type Source = v.InferOutput<typeof SOURCE>;
export type SourceOf<K extends Source["kind"]> = Extract<Source, { kind: K }>;
/** See {@linkcode SERVER_FACTS}. */
export type AdoptedServerFacts = v.InferOutput<typeof SERVER_FACTS>;
/** The result of one member's inspection of the source. */
export type SourceReport = v.InferOutput<typeof SOURCE_REPORT>;
