import type { NameOf } from "../../../base/mod.ts";
import type { Place } from "../../../pg/cluster/mod.ts";
import type { NodeId } from "../../../raft/mod.ts";
import type { RunsAs } from "../http/schemas.ts";
import { DONE, MAP_CODEC, type NodeMachine, valuePart } from "./machine.ts";

/** The information that a node registers about itself. */
export interface MemberInfo extends Place {
  readonly id: NodeId;
  readonly incarnation?: number;
  readonly name: string;
  /** The advertised address of the HTTP API. */
  readonly api: string;
  /** `witness`: without PostgreSQL. */
  readonly kind: "data" | "witness";
  readonly version: string;
  /** The highest feature level of that version. */
  readonly maxLevel: number;
  /** A new node is taking its ID. Its place in the sync rule's count is kept until that node registers. */
  readonly isReplaced?: boolean;
  /** Where clients reach its router. A port that is off is null. */
  readonly router?: { readonly host: string; readonly read_write: number | null; readonly read_only: number | null };
  readonly runs?: RunsAs;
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

/** A member that has not registered yet has the default name. A removed one keeps its name. */
export function namesIn(machine: NodeMachine): NameOf {
  return (id) => machine.get(MEMBER_TABLE).get(id)?.name ?? `node${id}`;
}
