/**
 * Chooses the node that creates the cluster's first database, or whose existing database is adopted (R34).
 *
 * @module
 */
import { type ClusterState, DEFAULT_SITE, type MemberId, siteOf } from "../cluster/mod.ts";
import { currentReport, type Decision, isAgentUnreachable, type PolicyInput, wait } from "./decision.ts";

/** How long the leader waits for all members to report before it appoints a bootstrap node. */
const GATHER_MS = 500;
/** How long a bootstrap node in another site waits for one in the site main. */
const SITE_GATHER_MS = 5000;
/** The same wait for an adoption. It is longer, so that a second existing database is not overlooked. */
const ADOPTION_GATHER_MS = 5000;

/** Appoints exactly one member to create the database or to adopt its existing one (R34). */
export function decideDatabaseBootstrap(state: ClusterState, input: PolicyInput): Decision {
  if (isAdopting(input)) return decideAdoption(state, input);
  const { phase } = state;
  const candidates = bootstrapCandidates(state, input);
  if (phase.kind === "bootstrapping") {
    const { bootstrapNode, attempt } = phase;
    const isLost = isAgentUnreachable(bootstrapNode, input, input.settings.agentGraceMs) ||
      input.observations.get(bootstrapNode)?.report?.state === "failed";
    if (!isLost) return wait({ kind: "initializing", member: bootstrapNode });

    const next = candidates.find((id) => id !== bootstrapNode);
    if (next === undefined) return wait({ kind: "awaits_bootstrap_node", member: bootstrapNode });
    return {
      command: { type: "appoint", bootstrapNode: next, after: attempt },
      findings: [{ kind: "bootstrap_node_lost", member: bootstrapNode }],
    };
  }

  const inMain = candidates.find((id) => siteOf(state.members.get(id)) === DEFAULT_SITE);
  const first = inMain ?? candidates[0];
  const isIncomplete = input.raftMembers.some((id) => input.observations.get(id)?.agent !== "alive");
  if (first === undefined) return wait({ kind: "no_bootstrap_node" });
  if (isIncomplete && input.phaseMs < GATHER_MS) return wait({ kind: "gathering" });

  // The bootstrap node's site gets the primary and the votes, so the fastest node must not decide that.
  const mayBeOvertaken = inMain === undefined && candidates.length < input.raftMembers.length;
  if (mayBeOvertaken && input.phaseMs < SITE_GATHER_MS) return wait({ kind: "gathering" });
  return appoint(first);
}

/**
 * Appoints the only node that has a database. If a database is to be adopted, no member creates one, even if the member
 * that has it fails.
 */
function decideAdoption(state: ClusterState, input: PolicyInput): Decision {
  const { phase } = state;
  if (phase.kind === "bootstrapping") return wait({ kind: "adopting", member: phase.bootstrapNode });
  const withDatabase = [...input.observations]
    .filter(([, { report }]) => report?.adopts === true)
    .map(([id]) => id)
    .sort((a, b) => a - b);
  if (withDatabase.length > 1) return wait({ kind: "several_databases", members: withDatabase });

  const isIncomplete = input.raftMembers.some((id) => !currentReport(input.observations, id));
  if (isIncomplete && input.phaseMs < ADOPTION_GATHER_MS) return wait({ kind: "gathering" });
  const [bootstrapNode] = bootstrapCandidates(state, input).filter((id) => withDatabase.includes(id));
  return bootstrapNode === undefined ? wait({ kind: "awaits_adoption" }) : appoint(bootstrapNode);
}

function isAdopting({ settings, observations }: PolicyInput): boolean {
  return settings.adopts === true || [...observations.values()].some(({ report }) => report?.adopts === true);
}

/** The possible bootstrap nodes: registered, alive, and with no foreign database in the way. */
function bootstrapCandidates({ members }: ClusterState, { observations }: PolicyInput): MemberId[] {
  return [...members.keys()].sort((a, b) => a - b).filter((id) => currentReport(observations, id)?.state === "stopped");
}

function appoint(bootstrapNode: MemberId): Decision {
  return { command: { type: "appoint", bootstrapNode, after: 0 }, findings: [] };
}
