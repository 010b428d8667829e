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

type Slot = NonNullable<MemberFacts["server"]>["slots"][number];

function* checkSlots(member: MemberFacts, facts: Facts): Drafts {
  const isPrimary = member.id === facts.primary?.id;
  for (const slot of member.server?.slots ?? []) {
    // A slot that is synchronized from the primary has no reader, and only PostgreSQL can drop it.
    if (slot.isCopy) continue;

    // A disconnected member depends on its slot on the primary, but not on those that standbys keep for it.
    const isSpare = slot.managed && !slot.active && !isPrimary;
    if (!isSpare) yield* checkSlot(slot, member, facts);
  }
}

/** Yields at most one finding. A lost slot retains no WAL, so that case precedes the two about retention. */
function* checkSlot(slot: Slot, member: MemberFacts, { members }: Facts): Drafts {
  const { name, managed, active } = slot;
  const isAbandoned = !managed && !active;
  // `safe_bytes` is how much more WAL may be written before the slot is lost. It is null if there is no limit.
  const isPastHalfOfLimit = slot.safe_bytes !== null && slot.retained_bytes > slot.safe_bytes;
  const readers = members.filter(({ id }) => slotName(id) === name);

  const title = `a replication slot on ${member.name} is retaining WAL`;
  const danger = "Retained WAL uses disk space. If you drop a slot, its consumer must be reinitialized";
  const keeps = `retains ${megabytes(slot.retained_bytes)} of WAL`;
  // The name needs no escaping: PostgreSQL allows only letters, digits and underscores in it.
  const drop = `${queryOn(member)} "select pg_drop_replication_slot('${name}')"`;

  if (slot.wal_status === "lost") {
    const loss = `WAL required by slot ${name} has been removed`;
    yield {
      severity: "problem",
      code: "slot_lost",
      title: `a replication slot on ${member.name} is lost`,
      text: managed ? loss : `${loss}. Drop the slot ${asSuperuser(member)}`,
      command: managed ? KEEP_SIZE : drop,
      causes: readers.flatMap(outageOf),
    };
  } else if (isAbandoned) {
    yield {
      severity: "warning",
      code: "slot",
      title,
      text: `Slot ${name} is inactive and ${keeps}. ${danger}. ` +
        `If the slot is no longer needed, run this ${asSuperuser(member)}`,
      command: drop,
    };
  } else if (isPastHalfOfLimit) {
    yield {
      severity: "warning",
      code: "slot",
      title,
      text:
        `Slot ${name} ${keeps}, more than half of max_slot_wal_keep_size. ${danger}. Let the consumer catch up, or increase the limit`,
      command: KEEP_SIZE,
      causes: readers.flatMap(outageOrLagOf),
    };
  }
}
