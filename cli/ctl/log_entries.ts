import { formatStreamItem } from "./output.ts";
import type { LogEntryJson } from "../../server/schemas/mod.ts";
import { escapeLine } from "../style.ts";
import { formatPayload } from "./payload.ts";
import type { CtlSession } from "./session.ts";

/**
 * Prints entries of the log, a line each.
 *
 * @param session The session.
 * @param entries The entries.
 * @param base64 Whether to print their data in base64.
 */
export async function printEntries(
  { io, output }: CtlSession,
  entries: readonly LogEntryJson[],
  base64: boolean,
): Promise<void> {
  for (const entry of entries) {
    await io.out(
      output === "table"
        ? `${
          escapeLine(`${entry.index}  ${formatPayload(entry, "data", base64)}`)
        }\n`
        : formatStreamItem(output, entry),
    );
  }
}
