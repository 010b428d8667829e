/**
 * Answers the local agent's questions about other nodes from their reports. The server and the simulator both use this
 * part of `AgentPorts`.
 *
 * @module
 */
import { type ClusterState, type MemberId, primaryId } from "../cluster/mod.ts";
import {
  type AgentReport,
  areSessionsHeld,
  plannedStopOf,
  type SourceView,
  verifierFingerprint,
} from "../policy/mod.ts";
import type { AgentPorts } from "./core/ports.ts";
import type { AgentReports } from "./peers.ts";

type PeerAgentPorts = Pick<
  AgentPorts,
  | "silentMsOf"
  | "reportOf"
  | "isStreaming"
  | "sourceOf"
  | "hasRoom"
  | "areSessionsHeld"
  | "isAdmitted"
>;

/**
 * The agent's view of the other agents. Except in `isAdmitted`, the report of an agent that is down or unreachable is
 * ignored. The methods are documented at {@linkcode AgentPorts}.
 */
export function peerAgentPorts(reports: AgentReports, state: () => ClusterState): PeerAgentPorts {
  const liveReport = (id: MemberId): AgentReport | null => reports.isLost(id) ? null : reports.report(id);
  return {
    // An unknown agent has never been heard, so its silence exceeds every timeout.
    silentMsOf: (id) => reports.observations().get(id)?.silentMs ?? Infinity,
    reportOf: liveReport,
    isStreaming(id, epoch): boolean {
      const following = liveReport(id)?.following;
      return following?.epoch === epoch && following.streaming;
    },
    sourceOf(id, epoch): SourceView {
      const primary = liveReport(id)?.primary;
      if (primary?.epoch !== epoch) return "unheard";
      return primary.hasCheckpoint ? "checkpointed" : "promoted";
    },
    isAdmitted(verifier): boolean {
      // The last report counts however old it is: PostgreSQL keeps its roles when the primary's agent is lost.
      const admitted = reports.report(primaryId(state()))?.primary?.admitted ?? [];
      return admitted.includes(verifierFingerprint(verifier));
    },
    hasRoom(id): boolean {
      const report = liveReport(id);
      return report?.state === "streaming" && report.hasRoom === true;
    },
    areSessionsHeld(waitedMs): boolean {
      const observations = reports.observations();
      const stop = plannedStopOf(state(), observations);
      // Without a planned stop there are no sessions to wait for.
      if (!stop) return true;
      return areSessionsHeld(observations, stop, waitedMs);
    },
  };
}
