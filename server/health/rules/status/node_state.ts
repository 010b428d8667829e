/**
 * The health rule that reports a node whose pgraft or PostgreSQL is out of service, or cannot be measured.
 *
 * Two fields of a member carry errors: `trouble` is what the node reports about its own PostgreSQL, and `failure` is
 * why it could not be measured.
 *
 * @module
 */
import { nodeArgument } from "../../../../base/mod.ts";
import { isNodeUnreachable } from "../../../status/schemas.ts";
import { commandsFor } from "../deployment_commands.ts";
import {
  type Facts,
  isServing,
  isUpgradePause,
  lacksMeasurement,
  lacksQuorum,
  type MemberFacts,
  memberOf,
} from "../facts.ts";
import { isStartingNormally } from "../planned_work.ts";
import { type Cause, type Drafts, type FindingDraft, type Rule, WRITES_STOP } from "../rule.ts";
import { FINISH_UPGRADE, serverLog } from "../suggested_commands.ts";
import { fullDiskOf, linkFaultsOf, outageOf } from "./causes.ts";

const NOT_STREAMING = "A standby cannot be promoted until it is streaming";

export const NODE_STATE_RULES: readonly Rule[] = [
  { check: "nodes", member: checkNodeState },
];

/**
 * Yields at most one finding, which says why a node is out of service. The order matters: the state of an unreachable
 * node is out of date, and a deliberate stop must be recognised before a stopped server is taken for a fault.
 */
function* checkNodeState(member: MemberFacts, facts: Facts): Drafts {
  const { id, kind, role, state, status_message, failure } = member;
  if (isNodeUnreachable(member)) {
    // Without a quorum, one cluster-wide finding names all missing nodes.
    if (!lacksQuorum(facts)) yield unreachableDraft(member);
    return;
  }

  // A major upgrade stops servers on purpose, but it does not explain one that has failed.
  if (state !== "failed") {
    if (isUpgradePause(facts)) return;

    const { upgrade } = facts;
    if (upgrade && upgrade.kept?.id === id) {
      yield keptForRollbackDraft(member, upgrade);
      return;
    }
  }

  const isStoppedByOperator = member.isKeptStopped && state === "stopped";
  const isDisconnectedStandby = kind === "database" && role !== "primary" && state !== "streaming";
  const isOutOfService = Boolean(status_message) || !isServing(member) || isDisconnectedStandby;
  if (isStoppedByOperator) {
    yield stoppedByOperatorDraft(member);
  } else if (isOutOfService) {
    yield outOfServiceDraft(member, facts);
  } else if (failure || lacksMeasurement(member, facts)) {
    // This comes last, because each case above also explains a missing measurement.
    yield unmeasuredDraft(member, facts);
  }
}

function unreachableDraft(member: MemberFacts): FindingDraft {
  const { name, failure } = member;
  const detail = failure ?? "Check the host and the network, and start pgraft if it is not running";
  return {
    severity: "problem",
    code: "node_unreachable",
    title: `pgraft on ${name} is unreachable`,
    text: `${detail}. If the node is permanently lost, replace it: see docs/runbooks/replace-node.md`,
    command: commandsFor(member).start,
    causes: [{ code: "primary_intermittent", memberId: member.id }],
  };
}

function keptForRollbackDraft({ name }: MemberFacts, upgrade: NonNullable<Facts["upgrade"]>): FindingDraft {
  return {
    severity: "warning",
    code: "rollback_standby",
    title: `${name} is kept on PostgreSQL ${upgrade.formerMajor}`,
    text: "This node is reserved for rollback, and cannot acknowledge commits, serve reads or be promoted. " +
      "pgraft ctl upgrade rollback discards all commits since the upgrade. To keep the new version, finish the upgrade",
    command: FINISH_UPGRADE,
  };
}

function stoppedByOperatorDraft({ id, name }: MemberFacts): FindingDraft {
  return {
    severity: "problem",
    code: "server",
    title: `PostgreSQL on ${name} was stopped by an operator`,
    text: "The node is unavailable until you start it",
    command: `pgraft ctl node start ${nodeArgument(id, name)}`,
  };
}

function outOfServiceDraft(member: MemberFacts, facts: Facts): FindingDraft {
  return {
    severity: "problem",
    code: "server",
    title: `PostgreSQL on ${member.name} ${describeServerState(member)}`,
    text: explainServerState(member),
    command: serverLog(member),
    causes: whyNotServing(member, facts),
  };
}

function describeServerState(member: MemberFacts): string {
  if (isServing(member)) {
    if (isStartingNormally(member)) return "is starting";
    if (member.awaitsPrimary) return "is waiting for the new primary";
    return member.unreachableUpstream ? "cannot reach its upstream server" : "is unhealthy";
  }
  if (member.state === "waiting") return "has stopped receiving WAL";
  // A node without a current report is also listed as starting, although its server may be running.
  if (member.state === "starting" && member.status_code === "error") return "is not known to be ready";
  return member.state === "failed" ? "has failed" : `is ${member.state}`;
}

function explainServerState(member: MemberFacts): string {
  if (!isStartingNormally(member)) return member.status_message ?? NOT_STREAMING;
  const text = `This is expected shortly after a join, restart or failover. ${NOT_STREAMING}`;
  return member.status_message ? `${member.status_message}. ${text}` : text;
}

/** Lists the findings that would explain why a node's PostgreSQL is out of service. */
function whyNotServing(member: MemberFacts, facts: Facts): Cause[] {
  const { role, state, open, status_message, unreachableUpstream } = member;
  const causes = [...fullDiskOf(member), ...outageOf(memberOf(facts, unreachableUpstream))];

  // A cluster-wide outage explains a node that merely waits, but not one that has an error of its own.
  const isClusterDown = facts.primary === null || lacksQuorum(facts);
  const isClosedPrimary = role === "primary" && state === "running" && !open;
  // A sealed server has stopped streaming for a failover, and waits until the next primary is chosen.
  const awaitsFailover = state === "waiting" || member.awaitsPrimary;
  const isWaiting = unreachableUpstream || !status_message || awaitsFailover || isClosedPrimary;
  if (isClusterDown && isWaiting) causes.push(...WRITES_STOP);

  // A server that does not respond in time may be starved of CPU.
  if (member.status_code === "postgresql_unresponsive") causes.push({ code: "cpu", memberId: member.id });
  return causes;
}

/** Reports a node that could not be measured, so that it does not count as healthy. */
function unmeasuredDraft(member: MemberFacts, { primary }: Facts): FindingDraft {
  const { id, name, failure, disks = [] } = member;
  const causes: Cause[] = [
    { code: "disk_unknown", memberId: id },
    { code: "cpu", memberId: id },
    ...fullDiskOf(member),
    ...linkFaultsOf(member),
  ];
  if (id === primary?.id) causes.push(...WRITES_STOP);

  const reason = failure ?? "The first health check has not completed yet";
  const draft: FindingDraft = {
    severity: "problem",
    code: "state_unknown",
    title: `the state of ${name} is unknown`,
    text: `Health data is unavailable, so problems such as a full disk or lock waits may not be reported. ${reason}`,
    command: `pgraft ctl database session list ${nodeArgument(id, name)}`,
    causes,
  };
  // If nothing has failed, the first measurement is just not there yet, which is expected after a start.
  const isPending = !failure && disks.every(({ usage }) => usage);
  return isPending ? { ...draft, is_expected: true } : draft;
}
