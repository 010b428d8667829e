import type { BridgeContext } from "../../../../server/sql/functions/context.ts";
import { idleNode } from "../node_kit.ts";

/** The context of a node that waits for its peers to bootstrap the cluster. */
export async function contextBeforeBootstrap(): Promise<BridgeContext> {
  const { local, sql } = await idleNode(["--raft-max-entry-size=1kB"]);
  local.lifecycle.enter("bootstrapping", "Waiting for node 2 to bootstrap the cluster");
  return {
    ...sql.context,
    settings: Object.assign(sql.settings, { rows: () => [] }),
    measure: () => Promise.resolve(local.metrics.collectors),
    stopNode: () => {},
  };
}
