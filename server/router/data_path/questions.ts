/**
 * The queries that cross a thread's boundary. A loop sends a {@linkcode LoopQuestion} for what only the cluster knows,
 * and receives a {@linkcode SessionQuery} about its own sessions. Both also travel between a standalone router and the
 * nodes, as JSON.
 *
 * @module
 */
import { formatHostPort, type HostPort } from "../../../base/mod.ts";
import type { Epoch, MemberId } from "../../../pg/cluster/mod.ts";
import type { TARGET_RESULTS } from "./connect_failure.ts";
import type { PasswordProof } from "./scripts/credential.ts";
import { sumCounts } from "./stats.ts";
import type { CancelRequest } from "./wire/startup.ts";

/** A loop's request to a node, which can reach the agents. The answer is a string, or null if the request failed. */
export type LoopQuestion =
  /** Returns the role's password verifier, or {@linkcode PROOF_REJECTED} if the proof does not match it. */
  | {
    readonly kind: "verifier";
    readonly member: MemberId;
    readonly user: string;
    readonly clientHost?: string | undefined;
    readonly proof: PasswordProof;
  }
  /** Returns, as JSON, the database's `DatabaseMoveFacts` or the reason why the search failed. */
  | { readonly kind: "search"; readonly member: MemberId; readonly database: string }
  /** Returns the comma-separated process IDs of the backends that wait for synchronous standbys. */
  | { readonly kind: "sync_waiters"; readonly member: MemberId }
  /** Offers a cancel request to all other loops and routers. Returns a {@linkcode CancelLookupResult} as JSON. */
  | ({ readonly kind: "cancel" } & CancelRequest);

/** The answer to `verifier` if the client's challenge response is wrong, or the role has no password. */
export const PROOF_REJECTED = "";

/** Whether one router can connect to a standby that a switchover may promote. */
export interface TargetCheck {
  readonly member: MemberId;
  readonly result: typeof TARGET_RESULTS[number];
  /** Set by the node that has asked a standalone router. */
  readonly standalone?: { readonly caller: string; readonly host: string };
}

/** The answer of one or more loops to a {@linkcode SessionQuery}. Only the fields for that query are filled. */
export interface SessionAnswer {
  /** Counts the primary's sessions by reason: `movable`, or that of a `MoveBlocker`. */
  readonly survey: readonly { readonly reason: string; readonly text: string; readonly count: number }[];
  /** The address of each backend's client. */
  readonly clients: Readonly<Record<string, string>>;
  /** Whether a loop owns the session of a cancel request, and has handled the request. */
  readonly isTaken: boolean;
  /** If `isTaken` is false: the servers with TLS passthrough sessions, whose cancel keys no router knows. */
  readonly members: readonly MemberId[];
  /** For the `targets` of a survey. An older release omits it. */
  readonly checks?: readonly TargetCheck[] | undefined;
}

/** A query to a router about its sessions. */
export type SessionQuery =
  /** A dry run of a switchover: checks which of the primary's sessions could move, and tries to connect to the targets. */
  | { readonly kind: "survey"; readonly targets?: readonly MemberId[] }
  /** Finds the client addresses of some backends, which `backendKeysOf()` identifies. */
  | { readonly kind: "clients"; readonly backends: readonly string[] }
  /** Cancel the statement of the session that has this key. */
  | ({ readonly kind: "cancel" } & CancelRequest);

/** Identifies a backend by its server and process ID. */
export function backendKeyByPid(member: MemberId, pid: number): string {
  return `${member} ${pid}`;
}

/** Identifies a backend by the router's end of its connection. With TLS passthrough, the router knows no process ID. */
export function backendKeyByPeer(member: MemberId, router: HostPort): string {
  return `${member} ${formatHostPort(router)}`;
}

/** Returns all keys under which a router may know a backend. */
export function backendKeysOf(member: MemberId, pid: number, router: HostPort): [byPid: string, byPeer: string] {
  return [backendKeyByPid(member, pid), backendKeyByPeer(member, router)];
}

/** The time limit of a survey: long enough to search each database, and shorter than the timeout of `ctl`. */
export const MAX_SURVEY_MS = 8000;
/** The answer of a router without sessions. */
export const NO_SESSIONS: SessionAnswer = { survey: [], clients: {}, isTaken: false, members: [] };

/** Joins the answers of several loops or routers. */
export function mergeSessionAnswers(parts: readonly SessionAnswer[]): SessionAnswer {
  return {
    survey: sumCounts(parts.flatMap(({ survey }) => survey), ({ text }) => text),
    clients: Object.assign({}, ...parts.map(({ clients }) => clients)),
    isTaken: parts.some(({ isTaken }) => isTaken),
    members: [...new Set(parts.flatMap(({ members }) => members))],
    checks: parts.flatMap(({ checks }) => checks ?? []),
  };
}

/** The part of an answer that concerns a cancel request. */
export type CancelLookupResult = Pick<SessionAnswer, "isTaken" | "members">;

/** A cancel request that a loop holds until it knows whether the backend on the primary waits for standbys. */
export interface HeldCancel {
  readonly kind: "held_cancel";
  readonly epoch: Epoch;
  readonly pid: number;
}

/**
 * The answer to a {@linkcode HeldCancel}. `at_once`: the backend was not waiting. `after_wait`: its wait for standbys
 * has ended. `over`: its epoch has ended.
 */
export type CancelVerdict = "at_once" | "after_wait" | "over";
