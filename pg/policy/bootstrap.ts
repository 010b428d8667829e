/**
 * Chooses the node that creates the cluster's first database, or whose existing database is adopted (R34).
 *
 * @module
 */
import { type ClusterState, DEFAULT_SITE, mayVote, type MemberId, siteOf } from "../cluster/mod.ts";
import { currentReport, type Decision, isAgentUnreachable, type PolicyInput, wait } from "./decision.ts";

/** How long the leader waits for all members to report before it appoints a bootstrap node. */
const GATHER_MS = 500;
/** How long the leader waits for a candidate in the default site before it appoints one elsewhere. */
const SITE_GATHER_MS = 5000;
/** Replaces `GATHER_MS` in an adoption. It is longer, so that a second existing database is not overlooked. */
const ADOPTION_GATHER_MS = 5000;

/** Appoints exactly one member to create the database or to adopt its existing one (R34). */
export function decideDatabaseBootstrap(state: ClusterState, input: PolicyInput): Decision {
  if (isAdopting(input)) return decideAdoption(state, input);
  const { phase } = state;
  return phase.kind === "bootstrapping"
    ? superviseBootstrap(state, phase, input)
    : decideFirstAppointment(state, input);
}

/** Waits for the appointed node to create the database, and appoints another one if it fails or disappears. */
function superviseBootstrap(
  state: ClusterState,
  { bootstrapNode, attempt }: Extract<ClusterState["phase"], { kind: "bootstrapping" }>,
  input: PolicyInput,
): Decision {
  const isUnreachable = isAgentUnreachable(bootstrapNode, input, input.settings.agentGraceMs);
  const hasFailed = input.observations.get(bootstrapNode)?.report?.state === "failed";
  if (!isUnreachable && !hasFailed) return wait({ kind: "initializing", member: bootstrapNode });

  // Replacing a node that is merely slow is safe: only one database is committed, and the other is moved aside.
  const next = bootstrapCandidates(state, input).find((id) => id !== bootstrapNode);
  if (next === undefined) return wait({ kind: "awaits_bootstrap_node", member: bootstrapNode });
  return {
    command: { type: "appoint", bootstrapNode: next, after: attempt },
    findings: [{ kind: "bootstrap_node_lost", member: bootstrapNode }],
  };
}

/** Appoints the candidate with the lowest ID, preferably in the default site, once all have had time to report. */
function decideFirstAppointment(state: ClusterState, input: PolicyInput): Decision {
  const candidates = bootstrapCandidates(state, input);
  const inDefaultSite = candidates.find((id) => siteOf(state.members.get(id)) === DEFAULT_SITE);
  const preferred = inDefaultSite ?? candidates[0];
  if (preferred === undefined) return wait({ kind: "no_bootstrap_node" });

  const areAllAlive = input.raftMembers.every((id) => input.observations.get(id)?.agent === "alive");
  if (!areAllAlive && input.phaseMs < GATHER_MS) return wait({ kind: "gathering" });

  // The bootstrap node's site gets the primary and the Raft votes, which should not depend on who starts first.
  const mayFindBetterSite = inDefaultSite === undefined && candidates.length < input.raftMembers.length;
  if (mayFindBetterSite && input.phaseMs < SITE_GATHER_MS) return wait({ kind: "gathering" });
  return appoint(preferred);
}

/**
 * Appoints the only node that has a database. If a database is to be adopted, no member creates one, even if the member
 * that has it fails.
 */
function decideAdoption(state: ClusterState, input: PolicyInput): Decision {
  const { phase } = state;
  if (phase.kind === "bootstrapping") return wait({ kind: "adopting", member: phase.bootstrapNode });
  const withDatabase = [...input.observations.keys()]
    .filter((id) => input.observations.get(id)?.report?.adopts === true)
    .sort((a, b) => a - b);
  if (withDatabase.length > 1) return wait({ kind: "several_databases", members: withDatabase });

  const lacksReports = input.raftMembers.some((id) => !currentReport(input.observations, id));
  if (lacksReports && input.phaseMs < ADOPTION_GATHER_MS) return wait({ kind: "gathering" });
  const bootstrapNode = bootstrapCandidates(state, input).find((id) => withDatabase.includes(id));
  return bootstrapNode === undefined ? wait({ kind: "awaits_adoption" }) : appoint(bootstrapNode);
}

function isAdopting({ settings, observations }: PolicyInput): boolean {
  return settings.adopts === true || [...observations.values()].some(({ report }) => report?.adopts === true);
}

/** The possible bootstrap nodes: registered, alive, and with no foreign database in the way. */
function bootstrapCandidates({ members }: ClusterState, { observations, raftMembers }: PolicyInput): MemberId[] {
  const ids = [...members.values()].filter((member) => mayVote(member) || raftMembers.length === 1).map(({ id }) => id);
  return ids.sort((a, b) => a - b).filter((id) => currentReport(observations, id)?.state === "stopped");
}

/** The first appointment. `after` is the number of the appointment that it replaces, so here it is 0. */
function appoint(bootstrapNode: MemberId): Decision {
  return { command: { type: "appoint", bootstrapNode, after: 0 }, findings: [] };
}
