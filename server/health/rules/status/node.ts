/**
 * Health rules for a single node: whether pgraft and PostgreSQL are running, and whether its installation and
 * configuration match the cluster's.
 *
 * @module
 */
import { nodeArgument, quoteShellWord } from "../../../../base/mod.ts";
import { isNodeUnreachable } from "../../../ha/schemas.ts";
import { asSuperuser, commandsFor, FINISH_UPGRADE, queryOn, serverLog } from "../commands.ts";
import {
  type Facts,
  isServing,
  isUpgradePause,
  lacksMeasurement,
  lacksQuorum,
  type MemberFacts,
  memberOf,
} from "../facts.ts";
import { type Cause, type Draft, type Drafts, type Rule, WRITES_STOP } from "../rule.ts";
import { isStartingNormally } from "../work.ts";
import { fullDiskOf, outageOf } from "./causes.ts";

const NOT_STREAMING = "It is no copy to count on until it streams";

export const NODE_RULES: readonly Rule[] = [
  { check: "members", member: checkNodeState },
  { check: "settings", member: checkNodeSetup },
];

/** Yields at most one finding, which says why a node is out of service. */
function* checkNodeState(member: MemberFacts, facts: Facts): Drafts {
  const { id, name, kind, role, state, trouble, failure } = member;
  const isDisconnectedStandby = kind === "data" && role !== "primary" && state !== "streaming";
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
  } else if (id === facts.upgrade?.kept?.id && state !== "failed") {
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
  const { role, state, open, trouble, unreached } = member;
  const causes = [...fullDiskOf(member), ...outageOf(memberOf(facts, unreached))];

  // A cluster-wide outage explains a node that merely waits, but not one that has an error of its own.
  const isClusterDown = facts.primary === null || lacksQuorum(facts);
  const isClosedPrimary = role === "primary" && state === "running" && !open;
  const isWaiting = unreached || !trouble || state === "sealed" || isClosedPrimary;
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
  const isPending = !failure && disks.every(({ usage }) => usage);
  return isPending ? { ...draft, is_work: true } : draft;
}

function* checkNodeSetup(member: MemberFacts, facts: Facts): Drafts {
  yield* checkInstallation(member);
  yield* checkConfiguration(member, facts);
  yield* checkOperatorFlags(member);
}

/** Reports missing packages and locales. Replication works without them, so they would surface only in a failover. */
function* checkInstallation(member: MemberFacts): Drafts {
  const { id, name, lackingExtensions = [] } = member;
  for (const [database, lacking] of Map.groupBy(lackingExtensions, (extension) => extension.database)) {
    yield {
      severity: "problem",
      code: "extension",
      title: `${name} lacks the files of ${lacking.map((extension) => extension.name).join(", ")}`,
      text:
        `In the database ${database}, statements that need them fail on ${name}, also as the primary. Install the same packages on every member`,
      command: `pgraft ctl extension list --database ${quoteShellWord(database)}`,
    };
  }

  for (const { name: database, error } of member.failedDatabases ?? []) {
    yield {
      severity: "problem",
      code: "database_unavailable",
      title: `the database ${database} cannot be opened on ${name}`,
      text: `PostgreSQL reports: ${error}. Failover does not take this into account. The server log has the details`,
      command: serverLog(member),
    };
  }

  const mismatches = member.server?.otherCollations ?? [];
  const [first] = mismatches;
  if (first) {
    const databases = mismatches.map(({ database }) => database).join(", ");
    yield {
      severity: "problem",
      code: "collation",
      title: `${name} may sort text in another order than the indexes have`,
      text: `The collation of ${databases} has version ${first.recorded}, ` +
        `and ${name} has ${first.here}. Queries there can give wrong answers. Give all members the same release of ` +
        "the operating system. If they have it, REINDEX each database, and ALTER DATABASE … REFRESH COLLATION VERSION",
      command: `pgraft ctl nodes tags ${nodeArgument(id, name)} nofailover=true`,
    };
  }
}

function* checkConfiguration(member: MemberFacts, { members }: Facts): Drafts {
  const { id, name, config, role_change: hook } = member;
  for (const parameter of member.server?.disabled ?? []) {
    yield {
      severity: "warning",
      code: "alter_system_disabled",
      title: `PostgreSQL on ${name} could not use a value of ALTER SYSTEM`,
      text: `So pgraft has made the line of ${parameter} a comment in postgresql.auto.conf; ` +
        `pgraft ctl logs ${nodeArgument(id, name)} says why. Set a right value with pgraft ctl config set. ` +
        `To remove the comment, run this ${asSuperuser(member)}`,
      command: `${queryOn(member)} "alter system reset ${parameter}"`,
    };
  }
  if (config?.fault) {
    // Nodes with the same error name each other as causes, which merges their findings.
    const affected = members.filter((other) => other.config?.fault === config.fault);
    yield {
      severity: "problem",
      code: "config",
      title: `the server of ${name} refuses the configuration`,
      text: config.fault,
      command: "pgraft ctl config rollback VERSION",
      causes: affected.map((other) => ({ code: "config", memberId: other.id })),
    };
  }
  if (hook?.trouble) {
    yield {
      severity: "problem",
      code: "role_hook",
      title: `the role hook of ${name} has failed`,
      text: `on_role_change for ${hook.role} ${hook.trouble}`,
      command: `pgraft ctl logs ${nodeArgument(id, name)}`,
    };
  }
}

function* checkOperatorFlags({ id, name, leaving, maintenance, isKeptStopped }: MemberFacts): Drafts {
  if (leaving) {
    yield {
      severity: "warning",
      code: "leaving",
      title: `${name} is being removed`,
      text: "It leaves the sync rule, and then gets no more WAL. If the command was interrupted, run it again",
      command: `pgraft ctl nodes remove ${nodeArgument(id, name)}`,
    };
  }
  if (maintenance) {
    yield {
      severity: "notice",
      code: "maintenance",
      title: `maintenance is on for ${name}`,
      text: "It gets no clients, and is never promoted",
      command: isKeptStopped
        ? `pgraft ctl nodes start ${nodeArgument(id, name)}`
        : `pgraft ctl nodes maintenance ${nodeArgument(id, name)} off`,
      causes: isKeptStopped ? [{ code: "server", memberId: id }] : [],
    };
  }
}
