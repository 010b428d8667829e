/**
 * `ctl raft change`: finds out whether a change was applied after its request timed out. The cluster identifies the
 * change by the request's idempotency key.
 *
 * @module
 */
import type { ChangeJson } from "../../../server/platform/http/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { EXIT } from "../../framework/failure.ts";
import { flagOption, requiredArgument } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { textType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import type { CtlSession } from "../session.ts";
import { formatCell } from "../table.ts";

/** The states that do not tell whether the change was applied. */
const INCONCLUSIVE_STATES: readonly ChangeJson["state"][] = ["unknown", "started", "expired"];

function describeChange(id: string, response: ChangeJson): string {
  switch (response.state) {
    case "committed":
      return "The change was committed. Check pgraft ctl status for any operation that is still in progress";
    case "started":
      return "The change was started. Run pgraft ctl node list to see whether it was applied";
    case "refused":
      return `The change was rejected and had no effect: ${formatCell(response.reason)}`;
    case "cancelled":
      return "The change was canceled and will never be applied";
    case "expired":
      return "The change has expired and can no longer be applied. Its outcome is unknown, so check the current state";
    default:
      return "The cluster has no record of the change, but it may still be applied. " +
        `To prevent that, run pgraft ctl raft change ${id} --cancel`;
  }
}

async function printChange(session: CtlSession, id: string, { cancel }: { readonly cancel: boolean }): Outcome {
  const response = await session.client.call(cancel ? "DELETE /v1/changes/:id" : "GET /v1/changes/:id", { id });
  await session.print(response, escapeLine(describeChange(id, response)));
  const isKnown = !INCONCLUSIVE_STATES.includes(response.state);
  return isKnown ? EXIT.ok : EXIT.unknown;
}

export const CHANGE_COMMAND: CliCommand = ctlCommand({
  path: "ctl raft change",
  summary: "Look up or cancel a change whose outcome is unknown",
  about: [
    "If a command cannot determine whether its change was applied, it prints the change ID and exits with code " +
    "4. The cluster keeps the last 100,000 changes that had an idempotency key, which pgraft ctl always sends.",
  ],
  examples: {
    "pgraft ctl raft change 3f0c6a52-6f0e-4f0c-9d0c-2f8f2f5f7a11": "Check whether the change was applied",
    "pgraft ctl raft change 3f0c6a52-6f0e-4f0c-9d0c-2f8f2f5f7a11 --cancel":
      "Cancel the change, unless it was already applied",
  },
  options: { cancel: flagOption("Cancel the change, unless it is committed") },
  args: { id: requiredArgument(textType("ID"), "The change ID that the failed command printed") },
  run: ({ args: { id }, options }, session) => printChange(session, id, options),
});
