/**
 * `ctl config tune`: applies the parameter values that the cluster proposes for its hardware.
 *
 * @module
 */
import type { ResponseFrom } from "../../../server/api/mod.ts";
import type { CliCommand } from "../../framework/command.ts";
import { flagOption } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { ctlCommand } from "../command.ts";
import { CONFIRM_OPTIONS } from "../options.ts";
import { submitConfigChange } from "./changes.ts";
import { formatConfigChange } from "./format.ts";

type Proposal = ResponseFrom<"GET /v1/tuning">["parameters"][number];

function describeChanged({ name, value, current, reason, by_operator: isSetByOperator }: Proposal): string {
  const warning = isSetByOperator ? " (replaces a manually set value)" : "";
  return escapeLine(`${formatConfigChange({ name, from: current, to: value })}: ${reason}${warning}`);
}

function describeSkipped({ name, value, current }: Proposal): string {
  return escapeLine(`${name} = ${current} was set manually and is kept; --all changes it to ${value}`);
}

export const TUNE_COMMAND: CliCommand = ctlCommand({
  path: "ctl config tune",
  summary: "Tune PostgreSQL parameters for the smallest node's hardware",
  about: [
    "Shows each proposed change with its reason, and asks for confirmation. Keeps manually set values, and does " +
    "not restart PostgreSQL.",
  ],
  examples: { "pgraft ctl config tune --dry-run": "Preview the changes" },
  options: { ...CONFIRM_OPTIONS, all: flagOption("Also replace manually set values") },
  run: async ({ options }, session) => {
    const response = await session.client.call("GET /v1/tuning");
    const differing = response.parameters.filter(({ value, current }) => value !== current);
    const isSkipped = (proposal: Proposal): boolean => proposal.by_operator && !options.all;
    const changes = differing.filter((proposal) => !isSkipped(proposal));
    const skipped = differing.filter(isSkipped);

    const heading = escapeLine(`The smallest node has ${response.smallest_node}.`);
    const lines = [heading];
    for (const proposal of differing) {
      lines.push(isSkipped(proposal) ? `  ${describeSkipped(proposal)}` : describeChanged(proposal));
    }
    if (changes.length === 0) return await session.print(response, [...lines, "There is nothing to change."]);
    if (!await session.mayProceed(options, lines)) return;

    // Without a prompt, the user would see only the changes, which the result lists.
    if (options.yes) {
      for (const line of [heading, ...skipped.map(describeSkipped)]) await session.note(line);
    }

    const parameters = Object.fromEntries(changes.map(({ name, value }) => [name, value]));
    const changeOptions = { comment: "ctl config tune", expect: response.version };
    return await submitConfigChange(session, "POST /v1/config", { parameters, tuned: true }, changeOptions);
  },
});
