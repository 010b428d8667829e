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

/** The agent's view of the other agents. The report of a lost agent is ignored. */
export function peerAgentPorts(reports: AgentReports, state: () => ClusterState): PeerAgentPorts {
  const report = (id: MemberId): AgentReport | null => reports.isLost(id) ? null : reports.report(id);
  return {
    silentMsOf: (id) => reports.observations().get(id)?.silentMs ?? Infinity,
    reportOf: report,
    isStreaming(id, epoch): boolean {
      const following = report(id)?.following;
      return following?.epoch === epoch && following.streaming;
    },
    sourceOf(id, epoch): SourceView {
      const primary = report(id)?.primary;
      if (primary?.epoch !== epoch) return "unheard";
      return primary.hasCheckpoint ? "checkpointed" : "promoted";
    },
    isAdmitted(verifier): boolean {
      const admitted = reports.report(primaryId(state()))?.primary?.admitted ?? [];
      return admitted.includes(verifierFingerprint(verifier));
    },
    hasRoom: (id) => report(id)?.state === "streaming" && report(id)?.hasRoom === true,
    areSessionsHeld(waitedMs): boolean {
      const observations = reports.observations();
      const stop = plannedStopOf(state(), observations);
      return !stop || areSessionsHeld(observations, stop, waitedMs);
    },
  };
}
