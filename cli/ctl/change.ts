import { CHANGE_RESPONSE, type ChangeJson } from "../../server/schemas/mod.ts";
import type { CliCommand } from "../command.ts";
import { EXIT } from "../exit_codes.ts";
import { flagOption, requiredArgument } from "../options.ts";
import { escapeLine } from "../style.ts";
import { textType } from "../text_types.ts";
import { ctlCommand, type CtlSession, printResult } from "./session.ts";
import { formatCell } from "./table.ts";

function describeChange(id: string, answer: ChangeJson): string {
  switch (answer.state) {
    case "committed":
      return "The change was committed; any work that it started continues (pgraft ctl status)";
    case "begun":
      return "The change was started: pgraft ctl nodes list shows whether it was applied";
    case "refused":
      return `The change was refused and had no effect: ${
        formatCell(answer.why)
      }`;
    case "cancelled":
      return "The change was cancelled: it was not applied, and never will be";
    case "over":
      return "The change is too old for its outcome to be known, and can no longer be applied: check the current state";
    default:
      return `The change is unknown and may still be applied: pgraft ctl change ${id} --cancel prevents that`;
  }
}

async function printChange(
  session: CtlSession,
  id: string,
  cancels: boolean,
): Promise<number> {
  const answer = await session.client.call(CHANGE_RESPONSE, {
    method: cancels ? "DELETE" : "GET",
    path: `/v1/changes/${encodeURIComponent(id)}`,
    isIdempotent: true,
  });
  await printResult(session, answer, escapeLine(describeChange(id, answer)));
  const isKnown = !["unknown", "begun", "over"].includes(
    answer.state,
  );
  return isKnown ? EXIT.ok : EXIT.unknown;
}

/** `pgraft ctl change`. */
export const CHANGE_COMMAND: CliCommand = ctlCommand({
  path: "ctl change",
  summary: "Look up or cancel a change whose outcome is unknown",
  about: [
    "A command that can't know whether its change happened prints the change's ID and exits with 4. " +
    "The cluster remembers the last 100 000 changes that had an idempotency key. pgraft ctl always sends one.",
  ],
  examples: [
    {
      line: "pgraft ctl change 3f0c6a52-6f0e-4f0c-9d0c-2f8f2f5f7a11",
      does: "Check whether the change was applied",
    },
    {
      line: "pgraft ctl change 3f0c6a52-6f0e-4f0c-9d0c-2f8f2f5f7a11 --cancel",
      does: "Cancel the change, unless it was already applied",
    },
  ],
  options: {
    cancel: flagOption({ help: "Cancel the change, unless it is committed" }),
  },
  args: {
    id: requiredArgument(
      textType("ID"),
      "The change ID that the failed command printed",
    ),
  },
  run: ({ args: { id }, options: { cancel } }, session) =>
    printChange(session, id, cancel),
});
