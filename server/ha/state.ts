/**
 * Registers the PostgreSQL cluster's state (pg/cluster) as a part of the node's replicated state machine.
 *
 * @module
 */
import { encodeJson } from "../../base/mod.ts";
import {
  applyCommand,
  type ClusterCommand,
  type ClusterState,
  type CommandResult,
  EMPTY_STATE,
  primaryId,
} from "../../pg/cluster/mod.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { type NodeMachine, type StatePart, valuePart } from "../platform/state/machine.ts";

/** The PostgreSQL cluster: its members, its primary, its configuration and its history. */
export const CLUSTER: StatePart<ClusterState, ClusterCommand, CommandResult> = valuePart({
  id: 4,
  name: "cluster",
  empty: EMPTY_STATE,
  codec: { encode: encodeState, decode: decodeState },
  apply: applyCommand,
});

/** The epoch whose primary is open; 0 while there is none. */
export function openEpochOf(machine: NodeMachine): number {
  const { phase } = machine.get(CLUSTER);
  return phase.kind === "open" ? phase.epoch : 0;
}

/**
 * Subscribes to changes of the cluster or the Raft leadership, but not to writes of keys. Returns the unsubscribe
 * function.
 */
export function onClusterChange(node: LocalNode, listener: () => void): () => void {
  const { raft } = node;
  let lastState = node.state(CLUSTER);
  let { term, leaderId } = raft.leadership();
  return raft.onChange(() => {
    const state = node.state(CLUSTER);
    const leadership = raft.leadership();
    // The state is immutable, so comparing identities is enough.
    const isSameState = state === lastState;
    const isSameLeadership = leadership.term === term && leadership.leaderId === leaderId;
    if (isSameState && isSameLeadership) return;

    lastState = state;
    term = leadership.term;
    leaderId = leadership.leaderId;
    listener();
  });
}

/** The epoch in which this node is the open primary; 0 while it is not. */
export function ownOpenEpoch(node: LocalNode): number {
  const state = node.state(CLUSTER);
  return state.phase.kind === "open" && primaryId(state) === node.id ? state.phase.epoch : 0;
}

/** Encodes the state for a Raft snapshot. JSON has no maps, so `members` is stored as an array. */
export function encodeState(state: ClusterState): Uint8Array {
  const plain = { ...state, members: [...state.members.values()] };
  return encodeJson(plain);
}

/** Decodes the output of {@linkcode encodeState}. Only pgraft writes snapshots, so the shape is not validated. */
export function decodeState(bytes: Uint8Array): ClusterState {
  const plain = JSON.parse(new TextDecoder().decode(bytes));
  const members: ClusterState["members"] = new Map(plain.members.map((member: { id: number }) => [member.id, member]));
  return { ...plain, members };
}
