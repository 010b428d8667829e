import { assertCoreOptions, type CoreOptions } from "./limits.ts";
import { type Core, resetElectionDeadline } from "./state.ts";

/**
 * Replaces the options. Shorter timeouts apply at once; promises made to the leader keep their old expiry.
 */
export function setCoreOptions(core: Core, options: CoreOptions): void {
  assertCoreOptions(options);
  core.options = options;
  const { leader } = core;
  if (!leader) {
    resetElectionDeadline(core);
    return;
  }
  const dueMs = core.nowMs + options.heartbeatIntervalMs;
  leader.heartbeatDueMs = Math.min(leader.heartbeatDueMs, dueMs);
  leader.dueMs = Math.min(leader.dueMs, leader.heartbeatDueMs);
}
