/**
 * The steps that all operator requests share: look up the node, commit a command, and wait for its effect.
 *
 * @module
 */
import { waitForChange } from "../../../base/mod.ts";
import type { ClusterCommand, ClusterState, DatabaseNode, MemberId } from "../../../pg/cluster/mod.ts";
import { Problem } from "../../platform/http/problem.ts";
import type { Ha } from "../ha.ts";
import { onClusterChange } from "../state.ts";

/** How long a request waits for its effect, such as a new primary that accepts connections. */
export const CHANGE_TIMEOUT_MS = 60_000;

/** Returns a database node. Throws `not_found` for a witness or an unknown ID. */
export function memberOf(ha: Ha, id: MemberId): DatabaseNode {
  const member = ha.state().members.get(id);
  if (member) return member;
  throw new Problem("not_found", `${ha.node.knownName(id) ?? `Node ${id}`} is not a database node`);
}

/** Commits an operator's command. Throws a conflict if the state machine refuses it. */
export async function proposeRequest(ha: Ha, command: ClusterCommand): Promise<void> {
  const result = await ha.propose(command);
  if (result.kind === "done") return;
  throw new Problem("conflict", result.why);
}

/** Waits until the locally applied state meets a condition. Returns the state at that moment, or at the deadline. */
export async function waitForClusterState(
  ha: Ha,
  timeoutMs: number,
  condition: (state: ClusterState) => boolean,
): Promise<ClusterState> {
  const limits = { clock: ha.node.clock, timeoutMs };
  await waitForChange((listener) => onClusterChange(ha.node, listener), () => condition(ha.state()), limits);
  return ha.state();
}
