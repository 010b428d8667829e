/**
 * Health rules for how a node is set up: its installed packages, its configuration, and what operators have set on it.
 *
 * @module
 */
import { nodeArgument, quoteShellWord } from "../../../../base/mod.ts";
import { describeObstacle } from "../../../../pg/instance/mod.ts";
import type { Facts, MemberFacts } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";
import { asSuperuser, queryOn, serverLog } from "../suggested_commands.ts";

export const NODE_SETUP_RULES: readonly Rule[] = [
  { check: "settings", member: checkNodeSetup },
];

function* checkNodeSetup(member: MemberFacts, facts: Facts): Drafts {
  yield* checkInstallation(member);
  yield* checkFiles(member);
  yield* checkCollations(member);
  yield* checkConfiguration(member, facts);
  yield* checkRoleHook(member);
  yield* checkOperatorFlags(member);
}

/** Reports missing packages and locales. Replication works without them, so they would surface only in a failover. */
function* checkInstallation(member: MemberFacts): Drafts {
  const { name, lackingExtensions = [] } = member;
  for (const [database, lacking] of Map.groupBy(lackingExtensions, (extension) => extension.database)) {
    yield {
      severity: "problem",
      code: "extension",
      title: `${name} is missing extension files for ${lacking.map((extension) => extension.name).join(", ")}`,
      text:
        `In database ${database}, statements that require these files fail on ${name}, even if it is the primary. Install the same packages on every database node`,
      command: `pgraft ctl database extension list --database ${quoteShellWord(database)}`,
    };
  }

  const switchover = member.role === "primary" ? "pgraft ctl switchover, and then " : "";
  const reinit = `pgraft ctl node reinit ${nodeArgument(member.id, name)}`;
  for (const { name: database, error } of member.failedDatabases ?? []) {
    yield {
      severity: "problem",
      code: "database_unavailable",
      title: `the database ${database} cannot be opened on ${name}`,
      text:
        `PostgreSQL reports: ${error}. Failover does not take this into account. If a locale is missing, install it. ` +
        `If files are damaged on this node only, run ${switchover}${reinit}`,
      command: serverLog(member),
    };
  }
}

/** Reports the first file that a backup or clone could not copy. A standby counts too, since it may be promoted. */
function* checkFiles({ name, uncopyable = [] }: MemberFacts): Drafts {
  const [obstacle] = uncopyable;
  if (!obstacle) return;
  yield {
    severity: "problem",
    code: "uncopyable_file",
    title: `${name} cannot be backed up or cloned`,
    text: describeObstacle(obstacle),
    command: `namei -l ${quoteShellWord(obstacle.path)}`,
  };
}

/** Reports databases whose recorded collation version differs from the one that the node's libraries provide. */
function* checkCollations(member: MemberFacts): Drafts {
  const { id, name } = member;
  const mismatches = member.server?.otherCollations ?? [];
  const [first] = mismatches;
  if (first) {
    const databases = mismatches.map(({ database }) => database).join(", ");
    yield {
      severity: "problem",
      code: "collation",
      title: `${name} has a collation version mismatch`,
      text: `The collation of ${databases} has version ${first.recorded}, ` +
        `but ${name} provides ${first.here}. Queries on ${name} can return wrong results. Use the same OS release on ` +
        "all nodes. If they already match, run REINDEX and ALTER DATABASE … REFRESH COLLATION VERSION in each database",
      command: `pgraft ctl node tags ${nodeArgument(id, name)} nofailover=true`,
    };
  }
}

/** Reports settings that PostgreSQL has rejected, whether from ALTER SYSTEM or from the cluster configuration. */
function* checkConfiguration(member: MemberFacts, { members }: Facts): Drafts {
  const { id, name, config } = member;
  for (const parameter of member.server?.disabled ?? []) {
    yield {
      severity: "warning",
      code: "alter_system_disabled",
      title: `PostgreSQL on ${name} could not use a value set by ALTER SYSTEM`,
      text: `pgraft commented out ${parameter} in postgresql.auto.conf. See ` +
        `pgraft ctl logs ${nodeArgument(id, name)} for the reason. Set a valid value with pgraft ctl config set. ` +
        `To remove the comment, run this ${asSuperuser(member)}`,
      command: `${queryOn(member)} "alter system reset ${parameter}"`,
    };
  }
  if (config?.error) {
    // Nodes with the same error name each other as causes, which merges their findings.
    const affected = members.filter((other) => other.config?.error === config.error);
    yield {
      severity: "problem",
      code: "config",
      title: `PostgreSQL on ${name} rejected the configuration`,
      text: config.error,
      command: "pgraft ctl config rollback VERSION",
      causes: affected.map((other) => ({ code: "config", memberId: other.id })),
    };
  }
}

/** Reports a failure of the operator's `on_role_change` command. The field `error` has the error message. */
function* checkRoleHook(member: MemberFacts): Drafts {
  const { id, name } = member;
  const hook = member.role_change;
  if (hook?.error) {
    yield {
      severity: "problem",
      code: "role_hook",
      title: `the role change hook failed on ${name}`,
      text: `on_role_change for ${hook.role} ${hook.error}`,
      command: `pgraft ctl logs ${nodeArgument(id, name)}`,
    };
  }
}

/** Reports an unfinished removal and maintenance mode. `isKeptStopped` means that an operator stopped PostgreSQL. */
function* checkOperatorFlags({ id, name, leaving, maintenance, isKeptStopped }: MemberFacts): Drafts {
  if (leaving) {
    yield {
      severity: "warning",
      code: "leaving",
      title: `${name} is being removed`,
      text:
        "The node is removed from the synchronous standbys, and then stops receiving WAL. If the command was interrupted, run it again",
      command: `pgraft ctl node remove ${nodeArgument(id, name)}`,
    };
  }
  if (maintenance) {
    yield {
      severity: "notice",
      code: "maintenance",
      title: `${name} is in maintenance mode`,
      text: "No clients are routed to this node, and it will not be promoted",
      command: isKeptStopped
        ? `pgraft ctl node start ${nodeArgument(id, name)}`
        : `pgraft ctl node maintenance ${nodeArgument(id, name)} off`,
      causes: isKeptStopped ? [{ code: "server", memberId: id }] : [],
    };
  }
}
