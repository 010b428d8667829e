/**
 * Records used join tokens in the replicated state. Redeeming a token and assigning the node's ID are one command, so
 * that concurrent joins can share neither a token nor an ID.
 *
 * @module
 */
import { valuePart } from "../../platform/state/machine.ts";

const MAX_NODE_ID = 1000;

/** A redeemed join token. */
interface UsedJoinToken {
  readonly tokenId: string;
  /** The run of `pgraft init` that used it. Its retries get the same result. */
  readonly attempt: string;
  readonly nodeId: number;
  /** The name that the node has asked for. */
  readonly name?: string | undefined;
  /** The node whose ID the new one takes. `incarnation` identifies its data directory; null if it has left. */
  readonly replaces: { readonly id: number; readonly incarnation: number | null } | null;
}

/** Redeems a token. */
export interface UseJoinToken extends Omit<UsedJoinToken, "nodeId"> {
  /** The IDs of current and former members. */
  readonly takenIds: readonly number[];
}

type JoinTokenResult =
  | { readonly kind: "admitted"; readonly nodeId: number }
  /** Another attempt has redeemed the token, for that node. */
  | { readonly kind: "used"; readonly nodeId: number }
  /** No node ID is left. */
  | { readonly kind: "full" };

/** The redeemed tokens, oldest first. Entries are never removed, so they also reserve the assigned node IDs. */
export const USED_JOIN_TOKENS = valuePart<readonly UsedJoinToken[], UseJoinToken, JoinTokenResult>({
  id: 8,
  name: "joins",
  empty: [],
  // Gives the node the ID of the one that it replaces, or the lowest that no node has had.
  apply: (state, { tokenId, attempt, replaces, takenIds, ...named }) => {
    const earlier = state.find((used) => used.tokenId === tokenId);
    if (earlier) {
      // The same attempt is a retry after a lost response. Any other is a second use of the token.
      const kind = earlier.attempt === attempt ? "admitted" : "used";
      return { state, result: { kind, nodeId: earlier.nodeId } };
    }
    const taken = new Set([...takenIds, ...state.map(({ nodeId }) => nodeId)]);
    const nodeId = replaces ? replaces.id : lowestFreeId(taken);
    if (nodeId > MAX_NODE_ID) return { state, result: { kind: "full" } };
    return {
      state: [...state, { tokenId, attempt, nodeId, replaces, ...named }],
      result: { kind: "admitted", nodeId },
    };
  },
});

function lowestFreeId(taken: ReadonlySet<number>): number {
  let id = 1;
  while (taken.has(id)) id += 1;
  return id;
}
