/**
 * `ctl config adopt`. `ALTER SYSTEM` changes only the server that it runs on, so this command either moves such values
 * into the cluster-wide configuration, or discards them.
 *
 * @module
 */
import type { ResponseFrom } from "../../../server/api/mod.ts";
import type { CliCommand } from "../../framework/command.ts";
import { flagOption } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { ctlCommand } from "../command.ts";
import { CONFIRM_OPTIONS, waitTimeoutOption } from "../options.ts";
import { type CtlSession, currentAuthor } from "../session.ts";
import { printConfigOutcome } from "./changes.ts";
import { formatSetting, pendingMemberLines } from "./format.ts";

type AdoptResponse = ResponseFrom<"POST /v1/config/adopt">;

function requestAdoption(
  session: CtlSession,
  { discard, dryRun }: { readonly discard: boolean; readonly dryRun: boolean },
): Promise<AdoptResponse> {
  const body = { discard, author: currentAuthor(session), dry_run: dryRun };
  return session.client.call("POST /v1/config/adopt", { body }, "pgraft ctl config history");
}

function describeDiscard({ altered }: AdoptResponse): string[] {
  return ["These are undone:", ...Object.entries(altered).map(formatSetting)];
}

function describeAdoption({ altered, parameters, changes }: AdoptResponse): string[] {
  const lines = ["These are set for all members:"];
  for (const [name, value] of Object.entries(altered)) {
    const setting = formatSetting([name, value]);
    const isAdopted = name in parameters || changes.some((change) => change.name === name);
    lines.push(isAdopted ? setting : `${setting} (only removed, because pgraft owns it)`);
  }
  return lines;
}

/** Describes the result if the members' values were removed without a change of the cluster's configuration. */
function describeRemoval(session: CtlSession, response: AdoptResponse): string[] {
  const failures = (response.missing ?? []).map(({ node, reason }) => escapeLine(`Not undone on ${node}. ${reason}`));
  let headline = "The cluster's values count again";
  if (failures.length > 0) headline += " on the other members";
  return [headline, ...failures, ...pendingMemberLines(session, response)];
}

export const CONFIG_ADOPT_COMMAND: CliCommand = ctlCommand({
  path: "ctl config adopt",
  summary: "Take what ALTER SYSTEM has set on any member over for the whole cluster",
  about: ["Where members differ, the primary's value counts. The lines are then removed from postgresql.auto.conf."],
  examples: { "pgraft ctl config adopt": "Show the values, ask, and set them for all members" },
  options: {
    discard: flagOption("Remove the lines without taking them over"),
    ...CONFIRM_OPTIONS,
    timeout: waitTimeoutOption(1),
  },
  run: async ({ options }, session) => {
    const { discard } = options;
    const preview = await requestAdoption(session, { discard, dryRun: true });
    if (Object.keys(preview.altered).length === 0) {
      return await session.printSuccess(preview, "ALTER SYSTEM has set nothing on the members that are up");
    }

    const effects = discard ? describeDiscard(preview) : describeAdoption(preview);
    if (!await session.mayProceed(options, effects)) return;

    const response = await requestAdoption(session, { discard, dryRun: false });
    if (response.changes.length > 0) return await printConfigOutcome(session, response);
    await session.printSuccess(response, describeRemoval(session, response));
  },
});
