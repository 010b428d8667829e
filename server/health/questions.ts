import type { SecretDigests } from "../members/shared_secrets.ts";
import type { AuditEntry } from "../platform/observe/audit.ts";
import type { SessionAnswer, SessionQuery } from "../router/loop/messages.ts";
import type { MoveRisks } from "../router/queries.ts";
import type { CatalogChange } from "./catalog.ts";
import type { LocalSlot, MemberFacts, MemberVitals } from "./facts.ts";
import type { LogPageRequest } from "./logs.ts";
import type {
  ChartSampleJson,
  DatabasesJson,
  LogPageJson,
  SignalJson,
  UsersJson,
} from "./schemas.ts";
import type { LocalSessions, SignalTarget } from "./sessions.ts";

/** What one member can ask another: the input and the answer. Both travel as JSON between versions. */
export interface MemberQuestions {
  agent_log: [LogPageRequest, LogPageJson];
  postgresql_log: [LogPageRequest, LogPageJson];
  sessions: [{ readonly pid: number | null }, LocalSessions];
  cancel: [SignalTarget, SignalJson];
  terminate: [SignalTarget, SignalJson];
  slots: [null, readonly LocalSlot[]];
  users: [null, UsersJson];
  databases: [null, DatabasesJson];
  change_catalog: [CatalogChange, null];
  /** For a drill. Returns the position of the last confirmed commit. */
  crash: [{ readonly epoch: number }, string];
  facts: [null, MemberFacts];
  /** Asked before a removal. */
  secret_digests: [{ readonly salt: string }, SecretDigests];
  vitals: [null, MemberVitals];
  /** For a node that has just started, and so has none of the last hour. */
  samples: [null, readonly ChartSampleJson[]];
  /** The newest calls of the audit log. */
  audit: [{ readonly limit: number }, readonly AuditEntry[]];
  /** The next three are asked by routers. */
  verifier: [{ readonly user: string }, string | null];
  flush_position: [{ readonly epoch: number }, number | null];
  await_replay: [{ readonly epoch: number; readonly lsn: number }, number];
  /** About the sessions of the member's router, and of the routers that run alone and follow it. */
  routers: [SessionQuery, SessionAnswer];
  /** Asked of the primary. */
  move_risks: [{ readonly from: string }, MoveRisks];
}

/** Asks a member, which may be this node. Rejects with a problem that names the member. */
export type AskMember = <K extends keyof MemberQuestions>(
  id: number,
  question: K,
  input: MemberQuestions[K][0],
) => Promise<MemberQuestions[K][1]>;

/** How a node answers each question. */
export type MemberAnswers = {
  readonly [K in keyof MemberQuestions]: (
    input: MemberQuestions[K][0],
  ) => Promise<MemberQuestions[K][1]>;
};
