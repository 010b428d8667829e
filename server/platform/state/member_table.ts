/**
 * The member table: what each node has published about itself, beyond the ID and address in the Raft configuration.
 * Entries are never deleted, so that former members can still be named.
 *
 * @module
 */
import type { NameOf } from "../../../base/mod.ts";
import type { Locality } from "../../../pg/cluster/mod.ts";
import type { NodeId } from "../../../raft/mod.ts";
import type { RunsAs } from "../http/schemas.ts";
import { DONE, MAP_CODEC, type NodeMachine, valuePart } from "./machine.ts";

/** The information that a node registers about itself. */
export interface MemberInfo extends Locality {
  readonly id: NodeId;
  /** Identifies the node's data directory, and so tells it from an earlier node with the same ID. */
  readonly incarnation?: number;
  readonly name: string;
  /** The advertised address of the HTTP API. */
  readonly api: string;
  /** A `data` node runs PostgreSQL, and a `witness` does not. */
  readonly kind: "database" | "witness";
  readonly version: string;
  /** The highest feature level of that version. */
  readonly maxLevel: number;
  /**
   * Set while a new node is taking over this ID. Until that node registers, the member still counts when the
   * requirement for synchronous replication is computed.
   */
  readonly isReplaced?: boolean;
  /** Where clients reach its router. A port that is off is null. */
  readonly router?: { readonly host: string; readonly read_write: number | null; readonly read_only: number | null };
  readonly runs?: RunsAs;
}

/** What the nodes have registered, by ID. */
export type MemberTable = ReadonlyMap<NodeId, MemberInfo>;

/** The table's part of the replicated state. A command replaces the whole entry of one member. */
export const MEMBER_TABLE = valuePart<MemberTable, MemberInfo, typeof DONE>({
  id: 3,
  name: "members",
  empty: new Map(),
  codec: MAP_CODEC,
  apply: (table, info) => ({ state: new Map([...table, [info.id, info]]), result: DONE }),
});

/** Returns a function that names members. One that has not registered yet gets the default name. */
export function namesIn(machine: NodeMachine): NameOf {
  return (id) => machine.get(MEMBER_TABLE).get(id)?.name ?? `node${id}`;
}
