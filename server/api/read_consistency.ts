import { type NodeContext, requireJoined, requireMember } from "./context.ts";

/** Runs a linearizable read, or a local read if `stale` is set. */
export async function readWithConsistency<T>(
  context: NodeContext,
  stale: boolean,
  query: () => T,
): Promise<T> {
  if (stale) requireJoined(context);
  else requireMember(context);
  const consistency = stale ? "stale" : "linearizable";
  return await context.raft.read(query, { consistency });
}
