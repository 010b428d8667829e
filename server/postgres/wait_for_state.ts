import { waitForChange } from "../../base/mod.ts";
import type { ClusterState } from "../../pg/cluster/mod.ts";
import type { HighAvailability } from "./ha.ts";

/**
 * Waits until the locally applied state meets a condition.
 *
 * @param ha The node's high availability service.
 * @param timeoutMs The timeout.
 * @param holds The condition.
 * @returns The state then, or at the deadline.
 */
export async function waitForClusterState(
  ha: HighAvailability,
  timeoutMs: number,
  holds: (state: ClusterState) => boolean,
): Promise<ClusterState> {
  const limits = { clock: ha.clock, timeoutMs };
  await waitForChange(ha.onChange, () => holds(ha.state()), limits);
  return ha.state();
}
