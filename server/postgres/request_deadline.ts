import { type CallDeadline, proposeLimitsFor } from "../request/mod.ts";
import type { HighAvailability } from "./ha.ts";

/**
 * Binds `ha` to a request's deadline, after which no change starts. The steps that follow a committed command still
 * run, so that no change stays half done.
 *
 * @param ha The node's high availability service.
 * @param end The request's deadline.
 */
export function withRequestDeadline(
  ha: HighAvailability,
  end: CallDeadline,
): HighAvailability {
  return {
    ...ha,
    confirm: () => ha.confirm({ timeoutMs: proposeLimitsFor(end).timeoutMs }),
    proposer: {
      ...ha.proposer,
      propose: (command) => ha.proposer.proposeFor(command, end),
    },
  };
}
