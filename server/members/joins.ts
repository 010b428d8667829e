/** A join token that has been used. Each takes a node ID for good, which bounds their number. */
export interface UsedJoinToken {
  readonly tokenId: string;
  /** The run of `pgraft init` that used it. Its retries get the same result. */
  readonly attempt: string;
  readonly nodeId: number;
}

/** Uses a token up. */
export interface UseJoinToken extends Omit<UsedJoinToken, "nodeId"> {
  /** The IDs of current and former members. */
  readonly takenIds: readonly number[];
}

/** The result of {@linkcode UseJoinToken}. */
export type JoinTokenResult =
  | { readonly kind: "admitted" | "used"; readonly nodeId: number }
  | { readonly kind: "full" };

const MAX_NODE_ID = 1000;

/** Uses a token up, and gives its node the lowest ID that no node has had. */
export function applyJoin(
  joins: readonly UsedJoinToken[],
  { tokenId, attempt, takenIds }: UseJoinToken,
): {
  readonly joins: readonly UsedJoinToken[];
  readonly result: JoinTokenResult;
} {
  const earlier = joins.find((one) => one.tokenId === tokenId);
  if (earlier) {
    const kind = earlier.attempt === attempt ? "admitted" : "used";
    return { joins, result: { kind, nodeId: earlier.nodeId } };
  }
  const taken = new Set([...takenIds, ...joins.map(({ nodeId }) => nodeId)]);
  let nodeId = 1;
  while (taken.has(nodeId)) nodeId += 1;
  if (nodeId > MAX_NODE_ID) return { joins, result: { kind: "full" } };
  return {
    joins: [...joins, { tokenId, attempt, nodeId }],
    result: { kind: "admitted", nodeId },
  };
}
