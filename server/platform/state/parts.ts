import { MIN_HEARTBEATS } from "../../../base/mod.ts";
import type { NodeId } from "../../../raft/mod.ts";
import { MAP_CODEC, valuePart } from "./machine.ts";

const DONE = { kind: "done" };

/** The information that a node registers about itself. */
export interface MemberInfo {
  readonly id: NodeId;
  readonly name: string;
  /** The advertised address of the HTTP API. */
  readonly api: string;
  /** `witness`: without PostgreSQL. */
  readonly kind: "data" | "witness";
  readonly version: string;
  /** The protocol that the node speaks. */
  readonly protocol: number;
}

/** What the nodes have registered, by ID. */
export type MemberTable = ReadonlyMap<NodeId, MemberInfo>;

export const MEMBER_TABLE = valuePart<MemberTable, MemberInfo, typeof DONE>({
  id: 3,
  name: "members",
  empty: new Map(),
  codec: MAP_CODEC,
  apply: (table, info) => ({ state: new Map([...table, [info.id, info]]), result: DONE }),
});

/**
 * The secret that new nodes need to join: null while the members' secret files apply, empty while joins are blocked.
 */
export const CLUSTER_SECRET = valuePart<string | null, string, typeof DONE>({
  id: 11,
  name: "secret",
  empty: null,
  apply: (_former, secret) => ({ state: secret, result: DONE }),
});

/** The Raft timing shared by all nodes. While a value is null, each node uses its configuration file. */
export interface RaftTimingSettings {
  readonly heartbeatIntervalMs: number | null;
  readonly electionTimeoutMs: number | null;
}

/** Nothing was set yet. */
const UNSET_RAFT_TIMING: RaftTimingSettings = { heartbeatIntervalMs: null, electionTimeoutMs: null };

/** Sets both values at once, so that they stay consistent. */
export type RaftTimingChange = { readonly [K in keyof RaftTimingSettings]: number };

/** The result of a timing change. */
export type RaftTimingResult = { readonly kind: "done" } | { readonly kind: "refused"; readonly why: string };

/**
 * Returns why the values are inconsistent, or null if they are valid.
 *
 * @example Usage
 * ```ts
 * import { validateRaftTiming } from "./parts.ts";
 *
 * const fault = validateRaftTiming({ heartbeatIntervalMs: 500, electionTimeoutMs: 1000 });
 * if (fault === null) throw new Error("Two heartbeats are too few");
 * ```
 */
export function validateRaftTiming({ heartbeatIntervalMs, electionTimeoutMs }: RaftTimingChange): string | null {
  if (heartbeatIntervalMs * MIN_HEARTBEATS <= electionTimeoutMs) return null;
  return `election_timeout (${electionTimeoutMs} ms) must be at least ${MIN_HEARTBEATS} times ` +
    `heartbeat_interval (${heartbeatIntervalMs} ms)`;
}

export const RAFT_TIMING = valuePart<RaftTimingSettings, RaftTimingChange, RaftTimingResult>({
  id: 5,
  name: "settings",
  empty: UNSET_RAFT_TIMING,
  apply: (former, change) => {
    const why = validateRaftTiming(change);
    return why === null
      ? { state: change, result: { kind: "done" } }
      : { state: former, result: { kind: "refused", why } };
  },
});
