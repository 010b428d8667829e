/**
 * Builds the response of `/v1/explain`, by evaluating the failover policy on this node without acting on its decision.
 *
 * @module
 */
import { formatLsn } from "../../../base/mod.ts";
import type { Ha } from "../ha.ts";
import { describeRule } from "../messages/history.ts";
import { explainFinding, type Explanation } from "../messages/policy.ts";
import type { ExplainJson, ExplanationJson } from "../schemas.ts";
import { explainMembers } from "./explain_members.ts";

/** The policy's findings and next command (`/v1/explain`). */
export function explainToJson(ha: Ha): Omit<ExplainJson, "service"> {
  const state = ha.state();
  const { input, decision } = ha.policy.evaluate();
  return {
    phase: state.phase.kind,
    epoch: "epoch" in state.phase ? state.phase.epoch : 0,
    paused: state.paused,
    mode: state.mode,
    rules: state.rules.map((rule) => describeRule(rule, ha.node.nameOf)),
    flushed: state.flushed && { epoch: state.flushed.epoch, lsn: formatLsn(state.flushed.lsn) },
    next: decision.command?.type ?? null,
    findings: decision.findings.map((finding) => explainFinding(state, finding)).map(explanationToJson),
    nodes: explainMembers(state, input).map(explanationToJson),
  };
}

function explanationToJson({ member, code, text }: Explanation): ExplanationJson {
  return { node_id: member, code, text };
}
