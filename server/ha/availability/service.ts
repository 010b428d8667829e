/**
 * Turns the policy's assessment of availability into the service status that the API shows: a code, a sentence, and the
 * number of nodes that may still fail.
 *
 * @module
 */
import { assessFaultTolerance, assessWritability, countLocalMembers } from "../../../pg/policy/mod.ts";
import { ASYNCHRONOUS_SUMMARY } from "../messages/asynchronous_mode.ts";
import type { ServiceJson } from "../schemas.ts";
import type { Evidence } from "./evidence.ts";
import { describeFailoverRisk, describeSpareNodes } from "./fault_tolerance.ts";
import { describeOutage, type ServiceCode } from "./outage.ts";

/** Describes the cluster's availability to clients. What to do about it is left to the health findings. */
export function describeService(evidence: Evidence): ServiceJson {
  const { state, observations, group, nameOf } = evidence;
  const claim = assessWritability(state, observations, group);
  if (claim.kind !== "writable") {
    const { code, text } = describeOutage(claim, evidence);
    return { code, writable: false, spare_nodes: 0, text };
  }

  const risk = describeFailoverRisk(evidence);
  if (risk) {
    const text = `Writable on ${nameOf(claim.primary)}, but ${risk}`;
    return { code: "unprotected", writable: true, spare_nodes: 0, text };
  }

  const { spareNodes, obstacle } = assessFaultTolerance(state, observations, group.voters);
  // A cluster that is not set up for automatic failover is not expected to tolerate a failure.
  const expectsFailover = countLocalMembers(state) > 1 && state.mode !== "off" && !state.paused;
  let code: ServiceCode = "writable";
  if (expectsFailover && spareNodes === 0 && obstacle) {
    code = obstacle.kind === "unknown" ? "protection_unknown" : "unprotected";
  }

  let tolerance = describeSpareNodes(code, spareNodes);
  if (state.paused) tolerance = "Failover is paused";
  else if (state.mode === "off" && state.members.size > 1) tolerance = ASYNCHRONOUS_SUMMARY;
  return { code, writable: true, spare_nodes: spareNodes, text: `Writable on ${nameOf(claim.primary)}. ${tolerance}` };
}
