/**
 * The health rule that reports a node whose pgraft or PostgreSQL is out of service, or cannot be measured.
 *
 * @module
 */
import { nodeArgument } from "../../../../base/mod.ts";
import { isNodeUnreachable } from "../../../ha/schemas.ts";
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
import { type Cause, type Draft, type Drafts, type Rule, WRITES_STOP } from "../rule.ts";
import { FINISH_UPGRADE, serverLog } from "../suggested_commands.ts";
import { fullDiskOf, outageOf } from "./causes.ts";

const NOT_STREAMING = "It is no copy to count on until it streams";

export const NODE_STATE_RULES: readonly Rule[] = [
  { check: "members", member: checkNodeState },
];

/** Yields at most one finding, which says why a node is out of service. */
function* checkNodeState(member: MemberFacts, facts: Facts): Drafts {
  const { id, name, kind, role, state, trouble, failure } = member;
  const isDisconnectedStandby = kind === "data" && role !== "primary" && state !== "streaming";
  const isKeptForRollback = id === facts.upgrade?.kept?.id;

  if (isNodeUnreachable(member)) {
    // Without a quorum, one finding names all missing nodes.
    if (lacksQuorum(facts)) return;

    yield {
      severity: "problem",
      code: "silent",
      title: `pgraft on ${name} does not answer`,
      text: failure ?? "Check its machine and its network, and start pgraft there",
      command: commandsFor(member).start,
    };
  } else if (isUpgradePause(facts) && state !== "failed") {
    // The upgrade has stopped PostgreSQL on purpose.
    return;
  } else if (facts.upgrade && isKeptForRollback && state !== "failed") {
    yield {
      severity: "warning",
      code: "upgrade_kept",
      title: `${name} is kept on PostgreSQL ${facts.upgrade.formerMajor}`,
      text: "It confirms no commits, serves no reads and can't take over. pgraft ctl upgrade rollback returns to it, " +
        "and discards all commits since the upgrade. Do that, or:",
      command: FINISH_UPGRADE,
    };
  } else if (member.isKeptStopped && state === "stopped") {
    yield {
      severity: "problem",
      code: "server",
      title: `an operator has stopped the server of ${name}`,
      text: "It counts as lost until you start it",
      command: `pgraft ctl nodes start ${nodeArgument(id, name)}`,
    };
  } else if (trouble || !isServing(member) || isDisconnectedStandby) {
    yield {
      severity: "problem",
      code: "server",
      title: `the server of ${name} ${describeServerState(member)}`,
      text: explainServerState(member),
      command: serverLog(member),
      causes: whyNotServing(member, facts),
    };
  } else if (failure || lacksMeasurement(member, facts)) {
    yield unmeasuredDraft(member, facts);
  }
}

function describeServerState(member: MemberFacts): string {
  if (isServing(member)) return isStartingNormally(member) ? "is starting" : "is in trouble";
  return member.state === "failed" ? "has failed" : `is ${member.state}`;
}

function explainServerState(member: MemberFacts): string {
  if (!isStartingNormally(member)) return member.trouble ?? NOT_STREAMING;
  const text = `That is normal for a while after a join, a start or a failover. ${NOT_STREAMING}`;
  return member.trouble ? `${member.trouble}. ${text}` : text;
}

/** Lists the findings that would explain why a node's PostgreSQL is out of service. */
function whyNotServing(member: MemberFacts, facts: Facts): Cause[] {
  const { role, state, open, trouble, unreachableUpstream } = member;
  const causes = [...fullDiskOf(member), ...outageOf(memberOf(facts, unreachableUpstream))];

  // A cluster-wide outage explains a node that merely waits, but not one that has an error of its own.
  const isClusterDown = facts.primary === null || lacksQuorum(facts);
  const isClosedPrimary = role === "primary" && state === "running" && !open;
  const isWaiting = unreachableUpstream || !trouble || state === "sealed" || isClosedPrimary;
  if (isClusterDown && isWaiting) causes.push(...WRITES_STOP);

  if (member.trouble_code === "unanswered") causes.push({ code: "cpu", memberId: member.id });
  return causes;
}

/** Reports a node that could not be measured, so that it does not count as healthy. */
function unmeasuredDraft(member: MemberFacts, { primary }: Facts): Draft {
  const { id, name, failure, disks = [] } = member;
  const causes: Cause[] = [
    { code: "disk_unknown", memberId: id },
    { code: "cpu", memberId: id },
    ...fullDiskOf(member),
  ];
  if (id === primary?.id) causes.push(...WRITES_STOP);

  const reason = failure ?? "No whole measurement has arrived yet";
  const draft: Draft = {
    severity: "problem",
    code: "unmeasured",
    title: `the state of ${name} is unknown`,
    text: `It can't be measured, so a full disk or a lock there may not be shown. ${reason}`,
    command: `pgraft ctl session list ${nodeArgument(id, name)}`,
    causes,
  };
  // If nothing has failed, the first measurement is just not there yet, which is expected after a start.
  const isPending = !failure && disks.every(({ usage }) => usage);
  return isPending ? { ...draft, is_work: true } : draft;
}
