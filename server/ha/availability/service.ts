/**
 * Turns the policy's assessment of availability into the service status that the API shows: a code, a sentence, and the
 * number of nodes that may still fail.
 *
 * @module
 */
import {
  assessFaultTolerance,
  assessWritability,
  countLocalMembers,
  findPrimaryLinkFault,
  type PrimaryLinkFault,
} from "../../../pg/policy/mod.ts";
import { ASYNCHRONOUS_SUMMARY } from "../messages/asynchronous_mode.ts";
import type { ServiceJson } from "../schemas.ts";
import type { Evidence } from "./evidence.ts";
import { describeFailoverRisk, describeSpareNodes } from "./fault_tolerance.ts";
import { describeOutage, describeOutlook, type ServiceCode } from "./outage.ts";

/** Describes the cluster's availability to clients. What to do about it is left to the health findings. */
export function describeService(evidence: Evidence): ServiceJson {
  const { state, observations, group, nameOf, outlook } = evidence;
  const writability = assessWritability(state, observations, group);
  if (writability.kind !== "writable") {
    const { code, text } = describeOutage(writability, evidence);
    return { code, writable: false, spare_nodes: 0, text: outlook ? `${text}. ${describeOutlook(outlook)}` : text };
  }

  // These come first because the assessment below misses such faults, and would report spare nodes despite them.
  const linkFault = findPrimaryLinkFault(state, observations);
  if (linkFault) return describeLinkFault(linkFault, evidence);
  const risk = describeFailoverRisk(evidence);
  if (risk) {
    const text = `Writable on ${nameOf(writability.primary)}, but ${risk}`;
    return { code: "unprotected", writable: true, spare_nodes: 0, text };
  }

  const { spareNodes, obstacle } = assessFaultTolerance(state, observations, group.voters);
  // A cluster that is not set up for automatic failover is not expected to tolerate a failure.
  const expectsFailover = countLocalMembers(state) > 1 && state.mode !== "off" && !state.paused;
  let code: ServiceCode = "writable";
  if (expectsFailover && spareNodes === 0 && obstacle) {
    code = obstacle.kind === "unknown" ? "protection_unknown" : "unprotected";
  }

  const tolerance = describeTolerance(state, code, spareNodes);
  return {
    code,
    writable: true,
    spare_nodes: spareNodes,
    text: `Writable on ${nameOf(writability.primary)}. ${tolerance}`,
  };
}

/** Describes a primary that is writable from this node at the moment, but not from everywhere or not all the time. */
function describeLinkFault({ kind, primary, from }: PrimaryLinkFault, { nameOf }: Evidence): ServiceJson {
  const service = { writable: true, spare_nodes: 0 };
  const writable = `Writable on ${nameOf(primary)}`;
  if (kind === "intermittent") {
    return { ...service, code: "intermittent", text: `${writable} now, but that node is intermittently unreachable` };
  }
  const names = from.map(nameOf).join(", ");
  return { ...service, code: "connections_fail", text: `${writable}, but new connections to it fail from ${names}` };
}

/** Describes what a writable cluster survives. A setting that disables automatic failover takes precedence. */
function describeTolerance(state: Evidence["state"], code: ServiceCode, spareNodes: number): string {
  if (state.paused) return "Failover is paused";
  const replicatesAsynchronously = state.mode === "off" && state.members.size > 1;
  return replicatesAsynchronously ? ASYNCHRONOUS_SUMMARY : describeSpareNodes(code, spareNodes);
}
