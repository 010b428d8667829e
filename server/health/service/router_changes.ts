/**
 * Tells the other nodes at once when the result of a router's self-tests changes. The periodic measurements carry the
 * same facts, but would let the others say "Healthy" for up to ten seconds longer.
 *
 * @module
 */
import { pause } from "../../../base/mod.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import type { Routing } from "../../router/service.ts";
import type { Monitor, RouterChange } from "../measure/monitor.ts";

/** The least time between two announcements. A standalone router decides how often its result changes. */
const MIN_INTERVAL_MS = 1000;

/** Announces this node's changes, and passes those of the others to the monitor. */
export function shareRouterChanges(node: LocalNode, routing: Routing, monitor: Monitor): void {
  const announce = node.peers.defineNote<RouterChange>(
    "routers",
    (change, from) => monitor.updateRouters(from, change),
  );
  let hasChanged = false;
  let isAnnouncing = false;

  async function announceUntilUnchanged(): Promise<void> {
    isAnnouncing = true;
    while (hasChanged && !node.signal.aborted) {
      hasChanged = false;
      if (node.stage === "running") announce(node.otherMembers(), { nowMs: Date.now(), routers: routing.facts() });
      await pause(node.clock, MIN_INTERVAL_MS, node.signal);
    }
    isAnnouncing = false;
  }

  routing.onFactsChange = () => {
    hasChanged = true;
    if (!isAnnouncing) node.background.spawn(announceUntilUnchanged);
  };
}
