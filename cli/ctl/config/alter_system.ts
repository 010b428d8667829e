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
  return ["These ALTER SYSTEM settings will be removed:", ...Object.entries(altered).map(formatSetting)];
}

function describeAdoption({ altered, parameters, changes }: AdoptResponse): string[] {
  const lines = ["These settings will be applied to all nodes:"];
  for (const [name, value] of Object.entries(altered)) {
    const setting = formatSetting([name, value]);
    const isAdopted = name in parameters || changes.some((change) => change.name === name);
    lines.push(isAdopted ? setting : `${setting} (managed by pgraft; will be removed instead)`);
  }
  return lines;
}

/** Describes the result if the members' values were removed without a change of the cluster's configuration. */
function describeRemoval(session: CtlSession, response: AdoptResponse): string[] {
  const failures = (response.missing ?? []).map(({ node, reason }) =>
    escapeLine(`Could not remove the settings on ${node}. ${reason}`)
  );
  let headline = "Removed the ALTER SYSTEM settings";
  if (failures.length > 0) headline += " on the other nodes";
  return [headline, ...failures, ...pendingMemberLines(session, response)];
}

export const CONFIG_ADOPT_COMMAND: CliCommand = ctlCommand({
  path: "ctl config adopt",
  summary: "Move ALTER SYSTEM settings into the cluster configuration",
  about: ["If nodes differ, the primary's value is used. The settings are then removed from postgresql.auto.conf."],
  examples: { "pgraft ctl config adopt": "Review the settings and apply them to all nodes" },
  options: {
    discard: flagOption("Discard the ALTER SYSTEM settings instead of moving them"),
    ...CONFIRM_OPTIONS,
    timeout: waitTimeoutOption(1),
  },
  run: async ({ options }, session) => {
    const { discard } = options;
    const preview = await requestAdoption(session, { discard, dryRun: true });
    if (Object.keys(preview.altered).length === 0) {
      return await session.printSuccess(preview, "No ALTER SYSTEM settings found on the running nodes");
    }

    const effects = discard ? describeDiscard(preview) : describeAdoption(preview);
    if (!await session.mayProceed(options, effects)) return;

    const response = await requestAdoption(session, { discard, dryRun: false });
    if (response.changes.length > 0) return await printConfigOutcome(session, response);
    await session.printSuccess(response, describeRemoval(session, response));
  },
});
