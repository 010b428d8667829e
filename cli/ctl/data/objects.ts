/**
 * What the commands for users, databases and extensions share: naming an object, and dropping it.
 *
 * @module
 */
import type { BodyFor } from "../../../server/api/mod.ts";
import type { Outcome } from "../../framework/command.ts";
import { requiredArgument } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { textType } from "../../framework/value_types.ts";
import { CONFIRM_OPTIONS, type ConfirmFlags, waitTimeoutOption } from "../options.ts";
import type { CtlSession } from "../session.ts";

export const OBJECT_NAME_ARGUMENT = requiredArgument(textType("NAME"), "The name (case-sensitive)");

export const DROP_OPTIONS = { ...CONFIRM_OPTIONS, timeout: waitTimeoutOption(10) };

/** Shows what dropping an object would remove, prompts, and drops it. */
export async function confirmAndDrop(
  session: CtlSession,
  flags: ConfirmFlags,
  body: BodyFor<"POST /v1/drop">,
): Outcome {
  const { effects } = await session.client.call("POST /v1/drop", { body, dry_run: true });
  if (!await session.mayProceed(flags, effects)) return;

  const group = body.kind === "database" ? "database" : `database ${body.kind}`;
  const response = await session.client.call("POST /v1/drop", { body }, `pgraft ctl ${group} list`);
  await session.printSuccess(response, escapeLine(`Dropped ${body.kind} ${body.name}`));
}
