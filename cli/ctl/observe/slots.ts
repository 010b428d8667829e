/**
 * `ctl replication slots`: the replication slots of all members, and the WAL that each retains.
 *
 * @module
 */
import { formatRoundedBytes } from "../../../base/mod.ts";
import type { SlotJson } from "../../../server/health/schemas.ts";
import type { CliCommand } from "../../framework/command.ts";
import { commandFailure } from "../../framework/failure.ts";
import { optionalArgument } from "../../framework/options.ts";
import type { Paint } from "../../framework/text.ts";
import { ctlCommand } from "../command.ts";
import { NODE_TYPE } from "../node_names.ts";
import { fitColumns, tableLines } from "../table.ts";

/** The width left for member and slot names in 80 columns. */
const NAME_COLUMNS = 34;
const MEMBER_COLUMNS = 14;

/** A slot whose WAL is gone (`lost`) or about to be removed (`unreserved`) shows that instead of its activity. */
function slotStateOf({ wal_status: status, active }: SlotJson): string {
  if (status === "lost" || status === "unreserved") return status;
  return active ? "active" : "inactive";
}

/** Formats slots as a table. */
function slotLines(slots: readonly SlotJson[], paint: Paint): string[] {
  const longest = Math.max("NODE".length, ...slots.map(({ node }) => node.length));
  const memberColumns = Math.min(MEMBER_COLUMNS, longest);
  return tableLines(
    ["NODE", "SLOT", "TYPE", "STATE", "RETAINED", "SAFE WAL"],
    slots.map((slot) => [
      fitColumns(slot.node, memberColumns),
      fitColumns(slot.name, NAME_COLUMNS - memberColumns),
      slot.type,
      slotStateOf(slot),
      formatRoundedBytes(slot.retained_bytes),
      // PostgreSQL's safe_wal_size is negative once a slot has exceeded its limit.
      slot.safe_bytes === null ? "-" : formatRoundedBytes(Math.max(0, slot.safe_bytes)),
    ]),
    paint,
  );
}

export const SLOTS_COMMAND: CliCommand = ctlCommand({
  path: "ctl replication slots",
  summary: "List replication slots and the WAL they retain",
  about: [
    "pgraft_N is the slot for node N. On standbys, these slots are inactive and reserved for a failover. SAFE " +
    "WAL is how much more WAL can be written before the slot is lost. Exits with code 1 if a node could not be " +
    "queried.",
  ],
  examples: { "pgraft ctl replication slots": "List the slots on all nodes" },
  args: { node: optionalArgument(NODE_TYPE, "List only this node's slots") },
  run: async ({ args: { node } }, session) => {
    const { slots, missing } = await session.client.call("GET /v1/slots", { node });
    await session.print({ slots }, slotLines(slots, session.paint));
    // `missing` names the members that could not be queried.
    if (missing.length === 0) return;
    throw commandFailure("The list is incomplete", ...missing.map(({ reason }) => reason));
  },
});
