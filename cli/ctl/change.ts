import type { Command } from "../command.ts";
import { EXIT } from "../exit_codes.ts";
import { flag, required } from "../options.ts";
import { oneLine } from "../style.ts";
import { textType } from "../text_types.ts";
import { type Shape, shape, shown } from "./json_fields.ts";
import { ctlCommand, printAnswer, type Session } from "./session.ts";

function wordsFor(id: string, answer: Shape): string {
  switch (answer["state"]) {
    case "committed":
      return "The change was committed; any work that it started continues (pgraft ctl status)";
    case "begun":
      return "The change was started: pgraft ctl nodes list shows whether it was applied";
    case "refused":
      return `The change was refused and had no effect: ${
        shown(answer, "why")
      }`;
    case "cancelled":
      return "The change was cancelled: it was not applied, and never will be";
    case "over":
      return "The change is too old for its outcome to be known, and can no longer be applied: check the current state";
    default:
      return `The change is unknown and may still be applied: pgraft ctl change ${id} --cancel prevents that`;
  }
}

async function tell(
  session: Session,
  id: string,
  cancels: boolean,
): Promise<number> {
  const answer = shape(
    await session.client.call({
      method: cancels ? "DELETE" : "GET",
      path: `/v1/changes/${encodeURIComponent(id)}`,
      happensOnce: true,
    }),
  );
  await printAnswer(session, answer, oneLine(wordsFor(id, answer)));
  const isKnown = !["unknown", "begun", "over"].includes(
    shown(answer, "state"),
  );
  return isKnown ? EXIT.ok : EXIT.unknown;
}

/** `pgraft ctl change`. */
export const CHANGE: Command = ctlCommand({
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
    cancel: flag({ help: "Cancel the change, unless it is committed" }),
  },
  args: {
    id: required(
      textType("ID"),
      "The change ID that the failed command printed",
    ),
  },
  run: ({ args: { id }, options: { cancel } }, session) =>
    tell(session, id, cancel),
});
