import { bootstrapServers } from "../../docs/examples/bootstrap_servers.ts";
import { CLUSTER } from "../../server/ha/state.ts";
import { KV, REPLICATED_LOG } from "../../server/kv/state.ts";
import { Problem } from "../../server/platform/http/problem.ts";
import type { Route } from "../../server/platform/http/route.ts";
import type { BridgeContext } from "../../server/sql/functions/context.ts";
import { idleNode } from "../kits/server/node_kit.ts";

/** An in-memory single-node cluster without PostgreSQL. Requests complete immediately. */
export interface MemoryNode extends AsyncDisposable {
  readonly context: BridgeContext;
  readonly routes: readonly Route[];
  /** Everything that callers can change, as text. */
  state(): string;
}

/** The maximum entry size. It is small so that inputs reach the limit. */
export const FUZZ_ENTRY_BYTES = 16_384;

/** Bootstraps a {@linkcode MemoryNode}. */
export async function openMemoryNode(): Promise<MemoryNode> {
  const { local: node, sql, routes } = await idleNode([
    "--raft-snapshot-distance=1000",
    `--raft-max-entry-size=${FUZZ_ENTRY_BYTES}`,
  ]);
  const { raft, machine } = node;
  await bootstrapServers(new Map([[1, raft]]), new Map([[1, node.raftAddress]]));
  await raft.read(() => {});
  node.lifecycle.enter("running");
  const context = { ...sql.context, stopNode: () => {} };
  // Adding a member that does not exist would cost the cluster its quorum.
  context.members.change = () => Promise.reject(new Problem("conflict", "It stays alone"));
  context.ha.reports.start();
  return {
    context,
    routes,
    state: () =>
      JSON.stringify({
        revision: machine.get(KV).revision(),
        log: machine.get(REPLICATED_LOG).lastPosition(),
        configuration: raft.status().configuration,

        cluster: machine.get(CLUSTER).phase,
        level: node.logLevel.current(),
      }),
    [Symbol.asyncDispose]: async () => {
      await node.scope.close();
      await raft.stop({ transferLeadership: false });
    },
  };
}
