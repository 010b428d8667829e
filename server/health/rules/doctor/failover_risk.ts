/**
 * The doctor's rules for what a node failure or a switchover would lose: logical slots, asynchronous commits, sessions
 * and unlogged tables.
 *
 * @module
 */
import { formatRoundedBytes, quoteShellWord } from "../../../../base/mod.ts";
import type { MoveRisks } from "../../../router/search/move_risks.ts";
import type { SlotFacts } from "../../measure/server_facts.ts";
import { type Facts, type MemberFacts, memberOf } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";
import { asSuperuser, clientOptions, KEEP_SIZE, queryOn, quoteRoleDefault, serverLog } from "../suggested_commands.ts";

export const FAILOVER_RISK_RULES: readonly Rule[] = [
  { check: "slots", member: checkLogicalSlots, cluster: checkSlotWalLimit },
  { check: "database", member: checkSynchronousCommit },
  { check: "sessions", cluster: checkSessionMoves },
];

/** Checks that each logical slot of the primary is a failover slot, and is synchronized to this node. */
function* checkLogicalSlots(member: MemberFacts, facts: Facts): Drafts {
  const { name, server } = member;
  if (!server) return;

  const primary = memberOf(facts, facts.primary?.id);
  for (const slot of primary?.server?.slots ?? []) {
    if (!slot.isUsable || slot.type !== "logical") continue;

    const title = `the logical slot ${slot.name} is at risk on ${name}`;
    const versionLacksFailoverSlots = slot.isFailover === null;
    if (slot.isFailover) {
      const isSynchronized = server.slots.some((local) =>
        local.name === slot.name && local.isUsable && local.isFailover
      );
      if (isSynchronized) continue;
      yield {
        severity: "warning",
        code: "slot_sync",
        title,
        text:
          `The logical slot ${slot.name} is not synchronized to ${name}, and will be lost if ${name} is promoted. Synchronization requires an active consumer`,
        command: serverLog(member),
      };
      continue;
    }

    // Any other slot is lost whichever standby takes over, so it is reported once, for the primary.
    if (member.id !== primary?.id) continue;
    if (versionLacksFailoverSlots) {
      yield {
        severity: "warning",
        code: "slot_failover",
        title,
        text:
          "Before PostgreSQL 17, logical slots are lost when the primary changes, and their consumers must be reinitialized",
        command: "pgraft ctl upgrade --help",
      };
    } else {
      yield {
        severity: "warning",
        code: "slot_failover",
        title,
        text:
          `The logical slot ${slot.name} does not have failover = true, and will be lost when the primary changes. ` +
          `Enable failover on the subscription, or stop the consumer and run this ${asSuperuser(member)}`,
        command: enableFailoverCommand(member, slot),
      };
    }
  }
}

/** Builds the command that makes a slot a failover slot. That needs a replication connection to the slot's database. */
function enableFailoverCommand(member: MemberFacts, slot: SlotFacts): string {
  const escapedDatabase = slot.database?.replaceAll(/['\\]/g, "\\$&");
  const conninfo = quoteShellWord(`dbname='${escapedDatabase}' replication=database`);
  return `psql ${clientOptions(member)} -d ${conninfo} -c 'ALTER_REPLICATION_SLOT "${slot.name}" (FAILOVER true)'`;
}

function* checkSlotWalLimit({ members }: Facts): Drafts {
  if (!members.some(({ server }) => server?.isSlotWalUnlimited)) return;
  yield {
    severity: "warning",
    code: "slot_unlimited",
    title: "replication slots can retain unlimited WAL",
    text: "While a node is down, its slot can fill the disks of the other nodes",
    command: KEEP_SIZE,
  };
}

function* checkSynchronousCommit(member: MemberFacts, { primary }: Facts): Drafts {
  // Role defaults are replicated, so the standbys would only repeat the finding.
  if (member.id !== primary?.id) return;
  for (const scope of member.weakCommits?.map(quoteRoleDefault) ?? []) {
    yield {
      severity: "warning",
      code: "synchronous_commit_lowered",
      title: `synchronous_commit is lowered for ${scope}`,
      text: `A failover may lose transactions committed with this setting. Run this ${asSuperuser(member)}`,
      command: `${queryOn(member)} ${quoteShellWord(`alter role ${scope} reset synchronous_commit`)}`,
    };
  }
}

/** Reports what keeps the routers from moving sessions to the new primary in a switchover. */
function* checkSessionMoves({ doctor }: Facts): Drafts {
  const risks = doctor?.risks;
  // The primary did not respond. The doctor then shows this check as incomplete.
  if (!risks) return;

  yield* checkSessionObstacles(risks);
  yield* checkUnloggedRelations(risks);
  yield* checkAllExamined(risks);
}

function* checkSessionObstacles(risks: MoveRisks): Drafts {
  for (const { database, reason, text } of risks.migration_blockers) {
    yield {
      severity: "warning",
      code: "sessions_not_movable",
      title: `a switchover terminates all sessions in database ${database}`,
      text: `Each session ${text}. If the sessions can safely move to a new primary, run the suggested command`,
      command: reason === "computed_setting"
        ? "pgraft ctl config set pgraft.session_settings=NAMES pgraft.session_settings_complete=on"
        : "pgraft ctl config set pgraft.stateless=NAMES",
    };
  }
}

function* checkUnloggedRelations(risks: MoveRisks): Drafts {
  for (const { database, relation, bytes, cache } of risks.unlogged) {
    // The operator has declared in `pgraft.unlogged_caches` that its content may be lost.
    if (cache) continue;

    yield {
      severity: "warning",
      code: "unlogged",
      title: `${relation} in database ${database} is unlogged`,
      text: `A primary change discards its contents (${formatRoundedBytes(bytes)}) ` +
        "and terminates the sessions that could use it. Use SET LOGGED, or declare it as a cache",
      command: "pgraft ctl config set pgraft.unlogged_caches=NAMES",
    };
  }
}

/** Reports the databases that the scan skipped or did not reach. */
function* checkAllExamined(risks: MoveRisks): Drafts {
  const skipped = risks.unchecked.map(({ database }) => database);
  if (risks.next_database) skipped.push(`${risks.next_database} and all later databases`);
  if (skipped.length === 0) return;

  yield {
    severity: "warning",
    code: "databases_unchecked",
    title: "some databases were not checked",
    text: skipped.join(", "),
    command: "pgraft ctl switchover --dry-run",
  };
}
