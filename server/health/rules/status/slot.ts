/**
 * The health rule for replication slots that are lost, abandoned, or close to `max_slot_wal_keep_size`. It never
 * suggests dropping a slot that pgraft manages.
 *
 * @module
 */
import { slotName } from "../../../../pg/cluster/mod.ts";
import { asSuperuser, KEEP_SIZE, queryOn } from "../suggested_commands.ts";
import { type Facts, megabytes, type MemberFacts } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";
import { outageOf, outageOrLagOf } from "./causes.ts";

export const SLOT_RULES: readonly Rule[] = [
  { check: "slots", member: checkSlots },
];

function* checkSlots(member: MemberFacts, { primary, members }: Facts): Drafts {
  const title = `a replication slot on ${member.name} holds WAL back`;
  const danger = "That WAL takes disk space. If you drop a slot, its reader must start over";
  for (const slot of member.server?.slots ?? []) {
    const { name, managed, active } = slot;
    // A slot that is synchronized from the primary has no reader, and only PostgreSQL can drop it.
    if (slot.isCopy) continue;

    // Only on the primary does a member need its slot while it is not connected.
    if (managed && !active && member.id !== primary?.id) continue;

    const readers = members.filter(({ id }) => slotName(id) === name);
    const keeps = `keeps ${megabytes(slot.retained_bytes)} of WAL`;
    // PostgreSQL allows only letters, digits and underscores in the name.
    const drop = `${queryOn(member)} "select pg_drop_replication_slot('${name}')"`;
    if (slot.wal_status === "lost") {
      yield {
        severity: "problem",
        code: "slot_lost",
        title: `a replication slot on ${member.name} is lost`,
        text: `The slot ${name} has lost WAL that its reader needs${managed ? "" : `. Drop it ${asSuperuser(member)}`}`,
        command: managed ? KEEP_SIZE : drop,
        causes: readers.flatMap(outageOf),
      };
    } else if (!managed && !active) {
      yield {
        severity: "warning",
        code: "slot",
        title,
        text: `${danger}. Nobody reads the slot ${name}, which ${keeps}. ` +
          `If its reader is gone for good, run this ${asSuperuser(member)}`,
        command: drop,
      };
    } else if (slot.retained_bytes > (slot.safe_bytes ?? Infinity)) {
      yield {
        severity: "warning",
        code: "slot",
        title,
        text: `${danger}. The slot ${name} ${keeps}, more than half of what it may. Let its reader catch up, or:`,
        command: KEEP_SIZE,
        causes: readers.flatMap(outageOrLagOf),
      };
    }
  }
}
