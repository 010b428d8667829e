import {
  type ClusterPhase,
  type ClusterState,
  currentPrimary,
  describePatience,
  newestEpoch,
} from "../cluster/mod.ts";
import { decideActiveEpoch } from "./active_epoch.ts";
import { decideDatabaseBootstrap } from "./bootstrap_database.ts";
import { assessPrimary } from "./primary_failure.ts";
import type { Decision, PolicyFinding, PolicyInput } from "./report.ts";
import { decideSealing } from "./sealing.ts";

/**
 * Decides the next command. Only a Raft leader that has applied an entry of its own term proposes it (R10). Every
 * command is a compare-and-set, so an outdated decision has no effect.
 *
 * @param state The replicated state.
 * @param input The leader's observations of the members.
 * @returns The command to propose, and the reasons.
 */
export function decide(state: ClusterState, input: PolicyInput): Decision {
  const { phase } = state;
  switch (phase.kind) {
    case "unformed":
    case "founding":
      return decideDatabaseBootstrap(state, input);
    case "sealing":
      // A pause stops automatic attempts, but not those that an operator requested (R33).
      return state.paused && phase.attempt.kind === "automatic"
        ? paused()
        : decideSealing(state, phase, input);
    case "granted":
    case "open":
      return decideWithPrimary(state, phase, input);
  }
}

/** This many primary failures within the window are a crash loop. Further attempts are delayed. */
const LOOP_LOSSES = 20;
const LOOP_WINDOW_MS = 60_000;
const LOOP_PAUSE_MS = 5000;

/** Whether epochs end as soon as they begin. Retrying at full speed would not help. */
function isLooping(
  { history }: ClusterState,
  { wallMs, phaseMs }: PolicyInput,
): boolean {
  const recent = history.filter(({ kind, detectedAtMs }) =>
    (kind === "failover" || kind === "restart") &&
    wallMs - detectedAtMs < LOOP_WINDOW_MS
  );
  return recent.length >= LOOP_LOSSES && phaseMs < LOOP_PAUSE_MS;
}

function paused(): Decision {
  const text = "Failover is paused; pgraft ctl resume lets it go on";
  return {
    command: null,
    findings: [{ member: null, code: "paused", text }],
  };
}

function decideWithPrimary(
  state: ClusterState,
  phase: Extract<ClusterPhase, { kind: "granted" | "open" }>,
  input: PolicyInput,
): Decision {
  const assessment = assessPrimary(state, input);
  if (assessment.kind !== "lost") {
    const { command, findings } = decideActiveEpoch(state, phase, input);
    const text = assessment.why;
    const own = { member: null, code: assessment.kind, text };
    const patience = describePatience(state, input.wallMs);
    if (patience) {
      findings.push({ member: null, code: "patient", text: patience });
    }
    return { command, findings: [own, ...findings] };
  }
  const { reason, detail, lostMs } = assessment;
  const finding: PolicyFinding = { member: null, code: reason, text: detail };
  const primary = currentPrimary(state)?.id ?? 0;
  // A plain PostgreSQL restarts after a crash, so a pause does not prevent that (R33).
  const isRestart = reason === "restart" ||
    state.paused && reason === "postmaster_gone";
  if (state.paused && !isRestart) {
    return { command: null, findings: [finding, ...paused().findings] };
  }
  if (isLooping(state, input)) {
    const text = "The primary was lost again and again; the next attempt waits";
    const looping = { member: null, code: "crash_loop", text };
    return { command: null, findings: [finding, looping] };
  }
  return {
    command: {
      type: "attempt",
      epoch: newestEpoch(state) + 1,
      expected: { kind: phase.kind, epoch: phase.epoch },
      attempt: isRestart
        ? { kind: "restart", target: primary }
        : { kind: "automatic" },
      reason,
      detail,
      lostAtMs: Math.round(input.wallMs - lostMs),
      atMs: input.wallMs,
    },
    findings: [finding],
  };
}
