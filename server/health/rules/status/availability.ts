/**
 * Health rules for the cluster as a whole: whether it accepts writes, whether its primary can be reached, and whether
 * it would survive the loss of a node, a zone or a site.
 *
 * @module
 */
import { formatHostPort, nodeArgument } from "../../../../base/mod.ts";
import type { LinkRemedy } from "../../../../pg/policy/mod.ts";
import { isNodeUnreachable, type LayoutJson } from "../../../status/schemas.ts";
import { recoveryCommand } from "../../../status/service.ts";
import { commandsFor } from "../deployment_commands.ts";
import {
  areAllNodesHealthy,
  type Facts,
  failoverMembers,
  isUpgradePause,
  lacksQuorum,
  type MemberFacts,
  memberOf,
} from "../facts.ts";
import type { Cause, Drafts, FindingDraft, Rule } from "../rule.ts";
import { EXPLAIN } from "../suggested_commands.ts";
import { linkFaultsOf, outageOf } from "./causes.ts";

const MAX_SITE_LAG_SECONDS = 30;
const LIKELY_CAUSES = "the firewall, the connection tracking table and the load";

export const AVAILABILITY_RULES: readonly Rule[] = [
  { check: "nodes", cluster: checkAvailability },
  { check: "reachability", member: checkPrimaryLink },
  { check: "nodes", cluster: checkFailureDomains },
];

/** Yields at most one finding, the most fundamental. */
function* checkAvailability(facts: Facts): Drafts {
  const { service, members } = facts;
  // A cluster without database nodes has no service status, and needs only a quorum.
  const rejectsWrites = service ? !service.writable : members.some(({ kind }) => kind === "database");

  // The order matters. To a removed node the quorum seems lost, and recovering from that would split the cluster.
  // A lost quorum in turn explains rejected writes, and fault tolerance is relevant only while writes succeed.
  if (facts.isRemoved) yield removedFinding(facts);
  else if (lacksQuorum(facts)) yield noQuorumFinding(facts);
  else if (rejectsWrites) yield notWritableFinding(facts);
  else yield* checkFaultTolerance(facts);
}

function removedFinding(facts: Facts): FindingDraft {
  return {
    severity: "problem",
    code: "no_quorum",
    title: "this node was removed from the cluster",
    text: facts.hasUnsavedCommits
      ? "Do not delete this node's data. See docs/runbooks/lost-quorum.md to save its commits and rejoin the cluster"
      : "Connect to another node for the cluster status. On this host, run pgraft rejoin to join as a new node, or pgraft wipe to delete the data",
    command: "pgraft ctl --api ADDRESS status",
  };
}

function noQuorumFinding(facts: Facts): FindingDraft {
  const unreachable = facts.members.filter(isNodeUnreachable);
  const missing = unreachable.map(({ name }) => name).join(", ");
  return {
    severity: "problem",
    code: "no_quorum",
    title: "there is no quorum",
    text: `Start ${missing || "the other nodes"}, or fix the network. No commits are lost by waiting. ` +
      "If only this node is isolated, the others may still be accepting writes, so check their status. " +
      `If they are permanently lost, ${recoveryCommand(facts)} recovers the cluster without them, but can lose ` +
      "commits. See docs/runbooks/lost-quorum.md",
    command: missing ? commandsFor(...unreachable).start : EXPLAIN,
  };
}

function notWritableFinding(facts: Facts): FindingDraft {
  const causes = whyNotWritable(facts);
  if (isUpgradePause(facts)) causes.push({ code: "upgrade" });
  return {
    severity: "problem",
    code: "not_writable",
    // Without a leader this node does not know the primary, but its router admits no read-write sessions.
    title: facts.service?.code === "no_leader" ? "this node has no Raft leader" : "clients cannot write",
    text: [facts.service?.text ?? "The database is not initialized yet", facts.serviceHint].filter(Boolean).join(". "),
    command: EXPLAIN,
    causes,
  };
}

/** Reports a primary that keeps running although new connections to it fail. Only an operator can move it. */
function* checkPrimaryLink({ id, name, host, port }: MemberFacts, { primaryLink: fault, nameOf }: Facts): Drafts {
  if (fault?.primary !== id) return;

  const from = fault.from.map(nameOf).join(", ");
  const address = host && port ? formatHostPort({ host, port }) : name;
  const canMove = fault.remedy === "move_primary";
  const advice: Record<LinkRemedy, string> = {
    move_primary: `Check ${LIKELY_CAUSES} on ${name}, or move the primary`,
    fix_other_nodes: `Other nodes can connect to the primary, so check ${LIKELY_CAUSES} on ${from}`,
    no_successor: `Check ${LIKELY_CAUSES} on all of these hosts. No reachable standby could take over, ` +
      "so see docs/runbooks/no-primary.md before you move the primary",
  };
  yield {
    severity: "problem",
    code: "primary_connections",
    title: `new connections to the primary ${name} are failing`,
    text: `${from} cannot connect to PostgreSQL at ${address}, so new clients of the routers there get no session. ` +
      `Established connections still work, and no failover follows. ${advice[fault.remedy]}`,
    command: canMove ? "pgraft ctl switchover" : EXPLAIN,
    // New connections fail during each interruption too.
    causes: [{ code: "primary_intermittent", memberId: id }],
  };
}

/** Reports why a writable cluster would lose commits or stop if its primary failed. */
function* checkFaultTolerance(facts: Facts): Drafts {
  const { service, sync, members, candidates, primary } = facts;
  const standbys = failoverMembers(facts).filter(({ id, kind }) => kind === "database" && id !== primary?.id);
  const tagged = memberToUntag(facts);

  // "Degraded" means that commits wait for no standby. Tags are checked first: if they are the cause, bringing a
  // standby back would not help.
  if (sync?.degraded && tagged) {
    yield {
      severity: "problem",
      code: "degraded",
      title: "there is no synchronous standby",
      text:
        "New commits may exist only on the primary, because the nosync and cascade_from tags leave fewer than two nodes for synchronous replication",
      command: `pgraft ctl node tags ${nodeArgument(tagged.id, tagged.name)} nosync=false cascade_from=none`,
    };
  } else if (sync?.degraded) {
    yield {
      severity: "problem",
      code: "degraded",
      title: "there is no synchronous standby",
      text: "New commits exist only on the primary until a standby is available",
      command: EXPLAIN,
      causes: standbys.flatMap(outageOf),
    };
  } else if (candidates === 0) {
    yield {
      severity: "warning",
      code: "no_candidate",
      title: "no standby can be promoted",
      text:
        "Automatic failover is not possible, because every standby is down, in maintenance mode or tagged nofailover",
      command: EXPLAIN,
      causes: standbys.filter(({ maintenance, tags }) => !maintenance && !tags.nofailover).flatMap(outageOf),
    };
  } else if (service?.code === "not_fault_tolerant" && facts.serviceHint && areAllNodesHealthy(members)) {
    // A node that is down or has a problem has its own finding.
    yield {
      severity: "notice",
      code: "not_fault_tolerant",
      title: "the cluster is not fault tolerant",
      text: facts.serviceHint,
      command: EXPLAIN,
    };
  }
}

function* checkFailureDomains({ layout, service, members }: Facts): Drafts {
  if (!layout || !service?.writable) return;
  yield* checkZones(layout);
  yield* checkRemoteSites(layout, members);
}

function* checkZones({ survive, zones }: LayoutJson): Drafts {
  if (zones?.degraded) {
    yield {
      severity: "problem",
      code: "one_zone",
      title: "commits are stored in only one zone",
      text: `New commits would be lost if the primary's zone were lost. ${zones.text}`,
      command: EXPLAIN,
    };
  } else if (survive === "zone" && zones?.survives === false) {
    yield {
      severity: "warning",
      code: "zones",
      title: "writes may stop if a zone fails",
      text: zones.text,
      command: EXPLAIN,
    };
  }
}

/** Checks the sites without the primary. Their members should have no Raft vote, and should keep up with its WAL. */
function* checkRemoteSites({ sites }: LayoutJson, members: readonly MemberFacts[]): Drafts {
  for (const site of sites.filter(({ active }) => !active)) {
    const { name } = site;
    const seconds = site.behind_seconds;
    const siteMembers = members.filter(({ id }) => site.members.includes(id));
    if (siteMembers.some(({ raft }) => raft !== "learner")) {
      yield {
        severity: "warning",
        code: "site_votes",
        title: `site ${name} still has voting nodes`,
        text:
          "A network failure between the sites may stop writes. Votes move to the primary's site once all of its nodes are up",
        command: "pgraft ctl status --wide",
      };
    }
    if (seconds !== null && seconds <= MAX_SITE_LAG_SECONDS) continue;

    yield {
      severity: "warning",
      code: "site_behind",
      title: `site ${name} ${seconds === null ? "has unknown replication lag" : `is ${seconds} s behind`}`,
      text:
        "Recovering from this site would lose the latest commits. Check its database nodes and the network between the sites",
      command: "pgraft ctl status --wide",
      causes: siteMembers.flatMap(outageOf),
    };
  }
}

/**
 * Returns a node whose tags should be cleared, if tags are why commits wait for no standby.
 *
 * A commit waits for floor(n / 2) standbys, where n counts the database nodes in the primary's site that have neither
 * `nosync` nor `cascade_from`. With n below 2, that is none (R6 in docs/internals/rules.md).
 */
function memberToUntag(facts: Facts): MemberFacts | undefined {
  const site = memberOf(facts, facts.primary?.id)?.site;
  const local = failoverMembers(facts).filter((member) => member.kind === "database" && member.site === site);
  const tagged = local.filter(({ tags }) => tags.nosync || tags.cascade_from !== null);
  if (local.length - tagged.length >= 2) return undefined;
  // Prefer a node that is up, so that the change helps immediately: a streaming standby, or else the primary.
  return tagged.find(({ state }) => state === "streaming") ?? tagged.find(({ open }) => open) ?? tagged[0];
}

/** Lists the findings that would explain why writes are rejected. */
function whyNotWritable(facts: Facts): Cause[] {
  const { service, sync, members, history } = facts;
  // During a failover there is no primary, and the history names the one that was lost.
  const primary = memberOf(facts, facts.primary?.id ?? history.at(-1)?.from);
  switch (service?.code) {
    case "no_leader":
      return members.map(({ id }) => ({ code: "node_unreachable", memberId: id }));
    case "commits_blocked":
      return sync?.standbys.flatMap((id) => outageOf(memberOf(facts, id))) ?? [];
    case "logins_refused": {
      if (!primary?.server) return [];
      const isAtLimit = primary.server.connections >= primary.server.connectionLimit;
      return isAtLimit ? [{ code: "connections", memberId: primary.id }] : [];
    }
    default:
      return primary ? [...linkFaultsOf(primary), ...outageOf(primary)] : [];
  }
}
