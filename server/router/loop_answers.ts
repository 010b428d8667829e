import { type Clock, type Lsn, pollUntil } from "../../base/mod.ts";
import {
  type ClusterState,
  currentPrimary,
  type Epoch,
  type MemberId,
} from "../../pg/cluster/mod.ts";
import type { LoopQuestion } from "./loop/mod.ts";

/** What the router asks the members' agents on behalf of its sessions. Each call has its own time limit. */
export interface AgentQueries {
  /** A role's stored password; null if it has none. */
  verifier(member: MemberId, user: string): Promise<string | null>;
  /** How far a primary has flushed its WAL; null if the member is not the primary of that epoch. */
  flushPosition(member: MemberId, epoch: Epoch): Promise<Lsn | null>;
  /** Waits a moment for a member to replay an epoch's WAL up to a position. Returns how far it has come. */
  awaitReplay(member: MemberId, epoch: Epoch, lsn: Lsn): Promise<Lsn>;
}

/** Options of {@linkcode createLoopAnswers}. */
export interface LoopAnswersOptions {
  readonly id: MemberId;
  readonly clock: Clock;
  readonly agents: AgentQueries;
  /** How long a read may wait for its standby. */
  readonly waitTimeoutMs: number;
  readonly signal: AbortSignal;
  state(): ClusterState;
  /** Resolves once everything that was committed before the call is applied here. */
  confirm(): Promise<void>;
}

/** A stale verifier admits nobody, because the server checks the password too. */
const VERIFIER_TTL_MS = 10_000;
const VERIFIER_PATIENCE_MS = 2000;
const VERIFIER_RETRY_MS = 100;
const MAX_VERIFIERS = 1000;
const RETRY_MS = 10;

type VerifierQuestion = Extract<LoopQuestion, { kind: "verifier" }>;

/** Lets callers share a call that starts after they have asked. One runs at a time. */
function shareFreshCalls<T>(call: () => Promise<T>): () => Promise<T> {
  let running: Promise<unknown> = Promise.resolve();
  let next: Promise<T> | null = null;
  return () => {
    if (next) return next;
    next = running.then(() => {
      next = null;
      return call();
    });
    running = next.catch(() => {});
    return next;
  };
}

/** This node's PostgreSQL is asked first. It may be down, or not have replayed a new password yet. */
async function findVerifier(
  { id, agents, clock, signal }: LoopAnswersOptions,
  { member, user, salt }: VerifierQuestion,
): Promise<string | null> {
  const ask = async (asked: MemberId): Promise<string> => {
    const found = await agents.verifier(asked, user) ?? "";
    return salt === "" || found.includes(`:${salt}$`) ? found : "";
  };
  const isOwnFirst = salt !== "" && id !== member;
  const own = isOwnFirst ? await ask(id).catch(() => "") : "";
  return own || await pollUntil(() => ask(member).catch(() => null), {
    clock,
    signal,
    timeoutMs: VERIFIER_PATIENCE_MS,
    everyMs: VERIFIER_RETRY_MS,
  });
}

function createVerifierCache(
  options: LoopAnswersOptions,
): (question: VerifierQuestion) => Promise<string | null> {
  const cache = new Map<
    string,
    { readonly found: Promise<string | null>; readonly untilMs: number }
  >();
  return async (question) => {
    // An MD5 password has no salt that would show a change.
    if (question.salt === "") return await findVerifier(options, question);
    const [key, nowMs] = [
      `${question.salt} ${question.user}`,
      options.clock.nowMs(),
    ];
    const known = cache.get(key);
    if (known && known.untilMs > nowMs) return await known.found;
    if (cache.size >= MAX_VERIFIERS) cache.clear();
    const found = findVerifier(options, question);
    cache.set(key, { found, untilMs: nowMs + VERIFIER_TTL_MS });
    if (!await found) cache.delete(key);
    return await found;
  };
}

/** A position that no commit exceeds which was acknowledged before the call; null while there is no primary. */
async function latestPosition(
  { state, confirm, agents }: LoopAnswersOptions,
): Promise<{ epoch: Epoch; lsn: Lsn } | null> {
  const { phase } = state();
  const primary = currentPrimary(state());
  if (phase.kind !== "open" || !primary) return null;
  const { epoch } = phase;
  // A primary that has been replaced would answer too.
  const [lsn] = await Promise.all([
    agents.flushPosition(primary.id, epoch),
    confirm(),
  ]);
  const now = state().phase;
  return lsn !== null && now.kind === "open" && now.epoch === epoch
    ? { epoch, lsn }
    : null;
}

/** Creates the function that answers the loops' questions. It never rejects. */
export function createLoopAnswers(
  options: LoopAnswersOptions,
): (question: LoopQuestion) => Promise<string | null> {
  const { state, agents, clock, signal, waitTimeoutMs: timeoutMs } = options;
  const verifierOf = createVerifierCache(options);
  const latest = shareFreshCalls(() => latestPosition(options));
  /** The readers of one member that wait for the same position share a call. */
  const waits = new Map<string, Promise<Lsn>>();
  const hasReplayed = async (
    member: MemberId,
    wanted: Lsn | "latest",
  ): Promise<true | null> => {
    const { phase } = state();
    if (phase.kind !== "open") return null;
    const position = wanted === "latest"
      ? await latest()
      : { epoch: phase.epoch, lsn: wanted };
    if (position === null) return null;
    const { epoch, lsn } = position;
    const key = `${member} ${epoch} ${lsn}`;
    const wait = waits.get(key) ??
      agents.awaitReplay(member, epoch, lsn).finally(() => waits.delete(key));
    waits.set(key, wait);
    return await wait >= lsn || null;
  };
  return async (question) => {
    if (question.kind === "verifier") return await verifierOf(question);
    const isDone = await pollUntil(
      () => hasReplayed(question.member, question.lsn).catch(() => null),
      { clock, timeoutMs, everyMs: RETRY_MS, signal },
    );
    return isDone ? "" : null;
  };
}
