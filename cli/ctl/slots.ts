import { formatRoundedBytes } from "../../base/mod.ts";
import { type SlotJson, SLOTS_RESPONSE } from "../../server/schemas/mod.ts";
import type { CliCommand } from "../command.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import { optionalArgument } from "../options.ts";
import type { Paint } from "../style.ts";
import { fitColumns, inspectMembers } from "./inspect.ts";
import { NODE_TYPE } from "./node_names.ts";
import { formatQuery } from "./query.ts";
import { ctlCommand, printResult } from "./session.ts";
import { tableLines } from "./table.ts";

/** What the other columns leave of 80 for the names of member and slot. */
const NAME_COLUMNS = 34;
const MEMBER_COLUMNS = 14;

function stateOf({ wal_status: status, active }: SlotJson): string {
  if (status === "lost" || status === "unreserved") return status;
  return active ? "active" : "inactive";
}

/** Formats slots as a table. */
export function slotLines(slots: readonly SlotJson[], paint: Paint): string[] {
  const longest = Math.max(
    "MEMBER".length,
    ...slots.map(({ member }) => member.length),
  );
  const memberColumns = Math.min(MEMBER_COLUMNS, longest);
  return tableLines(
    ["MEMBER", "SLOT", "TYPE", "STATE", "KEEPS", "SAFE FOR"],
    slots.map((slot) => [
      fitColumns(slot.member, memberColumns),
      fitColumns(slot.name, NAME_COLUMNS - memberColumns),
      slot.type,
      stateOf(slot),
      formatRoundedBytes(slot.retained_bytes),
      slot.safe_bytes === null
        ? "-"
        : formatRoundedBytes(Math.max(0, slot.safe_bytes)),
    ]),
    paint,
  );
}

/** `pgraft ctl replication slots`. */
export const SLOTS_COMMAND: CliCommand = ctlCommand({
  path: "ctl replication slots",
  summary: "List the replication slots, and the WAL that they keep",
  about: [
    "pgraft_N is the slot for node N. Standbys hold such slots ready for a failover, so these are inactive. " +
    "SAFE FOR is how much more WAL may be written before a slot is lost. It exits with 1 if a member could not be asked.",
  ],
  examples: [{
    line: "pgraft ctl replication slots",
    does: "List those of all members",
  }],
  options: {},
  args: { node: optionalArgument(NODE_TYPE, "Only this node's slots") },
  run: async ({ args }, session) => {
    const query = formatQuery({ node: args.node?.toString() ?? null });
    const { slots, missing } = await inspectMembers(
      session,
      SLOTS_RESPONSE,
      `/v1/slots${query}`,
    );
    await printResult(
      session,
      { slots },
      slotLines(slots, session.paint).join("\n"),
    );
    if (missing.length === 0) return EXIT.ok;
    throw new CommandFailure(
      "The list is incomplete",
      EXIT.failure,
      missing.map(({ why }) => why),
    );
  },
});
