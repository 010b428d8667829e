import {
  type ActivePhase,
  type ClusterState,
  currentPrimary,
  DEFAULT_SITE,
  type MemberId,
  newestEpoch,
  primaryId,
  siteOf,
} from "../cluster/mod.ts";
import { decideActiveEpoch } from "./active_epoch.ts";
import { assessPrimary, downtimeMs } from "./primary_failure.ts";
import { currentReport, type Decision, isUnheard, type PolicyInput, wait } from "./report.ts";
import { decideSealing } from "./sealing.ts";
import { decideUpgrade } from "./upgrade.ts";

/** This many primary failures within the window are a crash loop. Further attempts are delayed. */
const LOOP_LOSSES = 20;
const LOOP_WINDOW_MS = 60_000;
const LOOP_PAUSE_MS = 5000;
/** How long the leader waits for all members to report before it appoints a bootstrap node. */
const GATHER_MS = 500;
/** How long a bootstrap node in another site waits for one in the site main. */
const SITE_GATHER_MS = 5000;
/** The same wait for an adoption. It is longer, so that a second existing database is not overlooked. */
const ADOPTION_GATHER_MS = 5000;

/**
 * Decides the next command. Only a Raft leader that has applied an entry of its own term proposes it (R10). Every
 * command is a compare-and-set, so an outdated decision has no effect.
 */
export function decide(state: ClusterState, input: PolicyInput): Decision {
  const { phase } = state;
  const command = decideUpgrade(state, input);
  if (command || state.upgrade?.stage === "paused") {
    return { command, findings: [{ kind: "upgrade", failure: command?.step === "fail" ? command.why : null }] };
  }
  switch (phase.kind) {
    case "unformed":
    case "bootstrapping":
      return decideDatabaseBootstrap(state, input);
    case "sealing":
      // A pause stops automatic attempts, but not those that an operator requested (R33).
      return state.paused && phase.attempt.kind === "automatic"
        ? wait({ kind: "paused" })
        : decideSealing(state, phase, input);
    case "granted":
    case "open":
      return decideWithPrimary(state, phase, input);
  }
}

/** Whether epochs end as soon as they begin. Retrying at full speed would not help. */
function isLooping({ history }: ClusterState, { wallMs, phaseMs }: PolicyInput): boolean {
  const recent = history.filter(({ kind, detectedAtMs }) =>
    (kind === "failover" || kind === "restart") && wallMs - detectedAtMs < LOOP_WINDOW_MS
  );
  return recent.length >= LOOP_LOSSES && phaseMs < LOOP_PAUSE_MS;
}

function decideWithPrimary(
  state: ClusterState,
  phase: ActivePhase,
  input: PolicyInput,
): Decision {
  const assessment = assessPrimary(state, input);
  if (assessment.kind !== "lost" || assessment.reason === "unreachable") {
    const { command, findings } = decideActiveEpoch(state, phase, input);
    // If the primary may continue without the standbys that cannot reach it, that costs no session (R6, R45).
    if (assessment.kind !== "lost" || command?.type === "propose_rule") {
      return { command, findings: [assessment, ...findings] };
    }
  }
  const { reason, detail, cause } = assessment;
  const primary = primaryId(state);
  // A plain PostgreSQL restarts after a crash, so a pause does not prevent that (R33).
  const hasItsData = input.observations.get(primary)?.report?.incarnation === currentPrimary(state)?.incarnation;
  const isRestart = reason === "restart" || state.paused && reason === "postmaster_gone";
  if (state.paused && !(isRestart && hasItsData)) return wait(assessment, { kind: "paused" });
  if (isLooping(state, input)) return wait(assessment, { kind: "crash_loop" });
  return {
    command: {
      type: "attempt",
      epoch: newestEpoch(state) + 1,
      expected: { kind: phase.kind, epoch: phase.epoch },
      attempt: isRestart ? { kind: "restart", target: primary } : { kind: "automatic" },
      reason,
      detail,
      ...cause !== undefined && { cause },
      lostAtMs: Math.round(input.wallMs - downtimeMs(input.observations)),
      atMs: input.wallMs,
    },
    findings: [assessment],
  };
}

/** Appoints exactly one member to create the database or to adopt its existing one (R34). */
function decideDatabaseBootstrap(state: ClusterState, input: PolicyInput): Decision {
  if (isAdopting(input)) return decideAdoption(state, input);
  const { phase } = state;
  const able = bootstrapCandidates(state, input);
  if (phase.kind === "bootstrapping") {
    const { bootstrapNode, attempt } = phase;
    const isLost = isUnheard(bootstrapNode, input, input.settings.agentGraceMs) ||
      input.observations.get(bootstrapNode)?.report?.state === "failed";
    if (!isLost) return wait({ kind: "initializing", member: bootstrapNode });
    const next = able.find((id) => id !== bootstrapNode);
    if (next === undefined) return wait({ kind: "awaits_bootstrap_node", member: bootstrapNode });
    return {
      command: { type: "appoint", bootstrapNode: next, after: attempt },
      findings: [{ kind: "bootstrap_node_lost", member: bootstrapNode }],
    };
  }
  const inMain = able.find((id) => siteOf(state.members.get(id)) === DEFAULT_SITE);
  const first = inMain ?? able[0];
  const isIncomplete = input.raftMembers.some((id) => input.observations.get(id)?.agent !== "alive");
  if (first === undefined) return wait({ kind: "no_bootstrap_node" });
  if (isIncomplete && input.phaseMs < GATHER_MS) return wait({ kind: "gathering" });
  // The bootstrap node's site gets the primary and the votes, so the fastest node must not decide that.
  const mayBeOvertaken = inMain === undefined && able.length < input.raftMembers.length;
  if (mayBeOvertaken && input.phaseMs < SITE_GATHER_MS) return wait({ kind: "gathering" });
  return appoint(first);
}

/** If a database is to be adopted, no member creates one, even if the member that has it fails. */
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
