/**
 * The call between nodes with which a forced failover learns how far the archive reaches. The node that handles the
 * failover may be a witness, which has no repository, so it asks a database node.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import type { ReadArchiveReach } from "../../operations/failover.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { MemberCall } from "../../platform/member_call.ts";
import { ARCHIVE, REACH_TIMEOUT_MS } from "../member.ts";
import { configForBackups } from "../setup_state.ts";

/** Added to the other node's own timeout, so that its reason for a failure arrives in time. */
const REPLY_MARGIN_MS = 2000;

/** Serves the call on this node, and returns the function that sends it to another. */
export function registerArchiveReachCall(node: LocalNode): ReadArchiveReach {
  const call = new MemberCall(node, "archive_reach", async (_input: null) => {
    const { readArchiveReach } = await import("../restore/reach.ts");
    return await readArchiveReach(configForBackups(node), node.machine);
  }, { timeoutMs: REACH_TIMEOUT_MS + REPLY_MARGIN_MS });
  return async (id) => {
    if (node.state(ARCHIVE).archive === null) return null;
    // Any failure means that the reach is unknown, which the caller must weigh.
    return await call.ask(id, null).catch((error) => ({ ok: false, reason: messageOf(error) }));
  };
}
