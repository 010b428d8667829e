import { valuePart } from "../../platform/state/machine.ts";

const MAX_NODE_ID = 1000;

/** A redeemed join token. */
interface UsedJoinToken {
  readonly tokenId: string;
  /** The run of `pgraft init` that used it. Its retries get the same result. */
  readonly attempt: string;
  readonly nodeId: number;
  /** The node whose ID the new one takes. Its incarnation is null if it is no member any more. */
  readonly replaces: { readonly id: number; readonly incarnation: number | null } | null;
}

/** Redeems a token. */
export interface UseJoinToken extends Omit<UsedJoinToken, "nodeId"> {
  /** The IDs of current and former members. */
  readonly takenIds: readonly number[];
}

type JoinTokenResult = { readonly kind: "admitted" | "used"; readonly nodeId: number } | { readonly kind: "full" };

export const USED_JOIN_TOKENS = valuePart<readonly UsedJoinToken[], UseJoinToken, JoinTokenResult>({
  id: 8,
  name: "joins",
  empty: [],
  // Gives the node the ID of the one that it replaces, or the lowest that no node has had.
  apply: (state, { tokenId, attempt, replaces, takenIds }) => {
    const earlier = state.find((one) => one.tokenId === tokenId);
    if (earlier) {
      const kind = earlier.attempt === attempt ? "admitted" : "used";
      return { state, result: { kind, nodeId: earlier.nodeId } };
    }
    const taken = new Set([...takenIds, ...state.map(({ nodeId }) => nodeId)]);
    let nodeId = replaces?.id ?? 1;
    while (!replaces && taken.has(nodeId)) nodeId += 1;
    if (nodeId > MAX_NODE_ID) return { state, result: { kind: "full" } };
    return { state: [...state, { tokenId, attempt, nodeId, replaces }], result: { kind: "admitted", nodeId } };
  },
});
