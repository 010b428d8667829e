/**
 * The entry point of the leader's policy. It dispatches on the cluster's phase, and starts a failover when the primary
 * is lost.
 *
 *     unformed -> bootstrapping -> granted -> open
 *                                   ^   |      |
 *                             grant |   v      | attempt
 *                                  sealing <---+
 *
 * @module
 */
import {
  type ActivePhase,
  type AttemptCommand,
  type ClusterState,
  currentPrimary,
  type Draft,
  newestEpoch,
  primaryId,
} from "../cluster/mod.ts";
import { decideActiveEpoch } from "./active_epoch.ts";
import { decideDatabaseBootstrap } from "./bootstrap.ts";
import { type Decision, type PolicyInput, type PrimaryAssessment, wait } from "./decision.ts";
import { assessPrimary, downtimeMs } from "./primary_failure.ts";
import { decideSealing } from "./sealing.ts";
import { decideUpgrade } from "./upgrade.ts";

/** This many primary failures within the window are a crash loop. Further attempts are delayed. */
const LOOP_LOSSES = 20;
const LOOP_WINDOW_MS = 60_000;
const LOOP_PAUSE_MS = 5000;

/**
 * Decides the next command. Only a Raft leader that has applied an entry of its own term proposes it (R10). Every
 * command is a compare-and-set, so an outdated decision has no effect.
 */
export function decide(state: ClusterState, input: PolicyInput): Decision {
  const { phase } = state;
  // A step of a major upgrade takes precedence, and a paused upgrade suspends all other decisions.
  const upgradeCommand = decideUpgrade(state, input);
  if (upgradeCommand || state.upgrade?.stage === "paused") {
    const failure = upgradeCommand?.step === "fail" ? upgradeCommand.why : null;
    return { command: upgradeCommand, findings: [{ kind: "upgrade", failure }] };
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
function isCrashLooping({ history }: ClusterState, { wallMs, phaseMs }: PolicyInput): boolean {
  const recent = history.filter(({ kind, detectedAtMs }) =>
    (kind === "failover" || kind === "restart") && wallMs - detectedAtMs < LOOP_WINDOW_MS
  );
  return recent.length >= LOOP_LOSSES && phaseMs < LOOP_PAUSE_MS;
}

/** Maintains a working primary's epoch, or ends the epoch of a lost one with an attempt (R11). */
function decideWithPrimary(
  state: ClusterState,
  phase: ActivePhase,
  input: PolicyInput,
): Decision {
  const assessment = assessPrimary(state, input);
  if (assessment.kind !== "lost") {
    const { command, findings } = decideActiveEpoch(state, phase, input);
    return { command, findings: [assessment, ...findings] };
  }

  if (assessment.reason === "unreachable") {
    // The primary runs, but its synchronous standbys cannot reach it. If it may stop waiting for them, prefer that
    // change of the sync rule, because unlike a failover it ends no session (R6, R45).
    const { command, findings } = decideActiveEpoch(state, phase, input);
    if (command?.type === "propose_rule") return { command, findings: [assessment, ...findings] };
  }
  return decideAttempt(state, phase, assessment, input);
}

/** Starts a failover or a restart, unless failover is paused or the cluster is in a crash loop. */
function decideAttempt(
  state: ClusterState,
  phase: ActivePhase,
  assessment: Extract<PrimaryAssessment, { kind: "lost" }>,
  input: PolicyInput,
): Decision {
  const { reason, detail, cause } = assessment;
  const primary = primaryId(state);
  // A plain PostgreSQL restarts after a crash, so a pause does not prevent that (R33). The incarnation differs if the
  // data directory was wiped or replaced.
  const hasItsData = input.observations.get(primary)?.report?.incarnation === currentPrimary(state)?.incarnation;
  const isRestart = reason === "restart" || (state.paused && reason === "postmaster_exited");
  const isAllowedWhilePaused = isRestart && hasItsData;
  if (state.paused && !isAllowedWhilePaused) return wait(assessment, { kind: "paused" });
  if (isCrashLooping(state, input)) return wait(assessment, { kind: "crash_loop" });

  const command: Draft<AttemptCommand> = {
    type: "attempt",
    epoch: newestEpoch(state) + 1,
    expected: { kind: phase.kind, epoch: phase.epoch },
    attempt: isRestart ? { kind: "restart", target: primary } : { kind: "automatic" },
    reason,
    detail,
    lostAtMs: Math.round(input.wallMs - downtimeMs(input.observations)),
    atMs: input.wallMs,
  };
  if (cause !== undefined) command.cause = cause;
  return { command, findings: [assessment] };
}
