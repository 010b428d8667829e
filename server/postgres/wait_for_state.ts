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
  const { promise, resolve } = Promise.withResolvers<void>();
  const look = (): void => {
    if (holds(ha.state())) resolve();
  };
  const timer = ha.clock.after(timeoutMs, resolve);
  const forget = ha.onChange(look);
  look();
  await promise;
  timer.cancel();
  forget();
  return ha.state();
}
