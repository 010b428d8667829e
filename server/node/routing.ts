import { systemClock } from "../../base/mod.ts";
import { queryPeerSyncWaiters } from "../peers/mod.ts";
import { routerAccessOf } from "../postgres/mod.ts";
import { startRouter } from "../router/mod.ts";
import type { Node } from "./node.ts";

/** Starts the node's router, if one is configured. */
export async function startNodeRouter(node: Node): Promise<void> {
  const { config, machine, raft, relay } = node;
  node.router = await startRouter({
    router: config.router,
    raft: config.raft,
    access: routerAccessOf(config),
  }, {
    clock: systemClock(),
    state: () => machine.cluster(),
    observations: () => node.ha?.reports.observations() ?? null,
    confirm: (timeoutMs) => raft.read(() => {}, { timeoutMs }),
    syncWaiters: async (member, pids) => {
      if (member === config.node.id) return await node.syncWaiters();
      const peer = raft.status().members.find(({ id }) => id === member);
      if (!peer) throw new Error(`Node ${member} is no member`);
      return await queryPeerSyncWaiters(relay.http(), peer, pids);
    },
  });
}
