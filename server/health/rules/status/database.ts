/**
 * Health rules for the state of the database: read-only mode, wraparound, archiving and subscriptions. They look only
 * at the primary, since the standbys have the same catalog.
 *
 * @module
 */
import { quoteShellWord } from "../../../../base/mod.ts";
import { asSuperuser, clientOptions, queryOn, quoteRoleDefault, serverLog } from "../suggested_commands.ts";
import type { Facts, MemberFacts } from "../facts.ts";
import type { Draft, Drafts, Rule } from "../rule.ts";

/** About half of the age at which PostgreSQL refuses writes. */
const MAX_XID_AGE = 1_000_000_000;

export const DATABASE_RULES: readonly Rule[] = [
  { check: "database", member: checkPrimaryDatabase },
  { check: "database", member: checkHiddenWarnings },
];

function* checkPrimaryDatabase(member: MemberFacts, { primary }: Facts): Drafts {
  const { id, server } = member;
  if (!server || id !== primary?.id) return;
  if (server.readOnlyFile) {
    const text = `Writes fail, because ${server.readOnlyFile} turns default_transaction_read_only on`;
    const remedy = "pgraft ctl config set default_transaction_read_only=off";
    yield {
      severity: "problem",
      code: "read_only",
      title: `the primary ${member.name} is read-only`,
      text,
      command: remedy,
    };
  }
  if (server.oldestXidAge > MAX_XID_AGE) {
    yield {
      severity: "problem",
      code: "wraparound",
      subject: "primary",
      title: "transaction IDs run out",
      text: `Vacuum does not keep up. The oldest transaction ID has the age ${server.oldestXidAge}; ` +
        `near 2 billion PostgreSQL refuses writes. Run this ${asSuperuser(member)}`,
      command: `vacuumdb ${clientOptions(member)} --all`,
    };
  }
  if (server.isArchiveFailing) {
    yield {
      severity: "problem",
      code: "archive_command",
      subject: "primary",
      title: "archive_command fails",
      text: "Its archive lacks the newest commits. Archiving fails or hangs, so WAL piles up",
      command: serverLog(member),
    };
  }

  for (const { name, database } of member.failingSubscriptions ?? []) {
    yield {
      severity: "problem",
      code: "subscription",
      subject: `${database}.${name}`,
      title: `the subscription ${name} fails`,
      text: `The database ${database} falls behind its publisher, where WAL piles up. The server's log says why`,
      command: serverLog(member),
    };
  }
}

/** A warning is the only sign that a commit returned without waiting for its standbys (T1), so clients must see it. */
function* checkHiddenWarnings(member: MemberFacts, { primary }: Facts): Drafts {
  const { id, server } = member;
  if (!server || id !== primary?.id) return;

  const draftFor = (scope: string, advice: string, command: string): Draft => ({
    severity: "warning",
    code: "hidden_warnings",
    subject: scope,
    title: `client_min_messages hides warnings from ${scope}`,
    text:
      `A commit whose wait for standbys is cancelled then looks like a safe one, and a failover may lose it. ${advice}`,
    command,
  });
  if (server.hidesWarnings) {
    yield draftFor("all sessions", "Lower it", "pgraft ctl config set client_min_messages=warning");
  }

  for (const scope of server.hiddenWarnings.map(quoteRoleDefault)) {
    const reset = quoteShellWord(`alter role ${scope} reset client_min_messages`);
    yield draftFor(scope, `Run this ${asSuperuser(member)}`, `${queryOn(member)} ${reset}`);
  }
}
