import { tuningComment } from "../../../server/ha/postgres/tuning.ts";
import type { CliCommand } from "../../framework/command.ts";
import { flagOption } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { CONFIRM_OPTIONS, ctlCommand } from "../session.ts";
import { formatConfigChange, submitConfigChange } from "./changes.ts";

export const TUNE_COMMAND: CliCommand = ctlCommand({
  path: "ctl tune",
  heading: "Administer",
  summary: "Size PostgreSQL's parameters to the smallest member's machine",
  about: [
    "It shows what would change and why, and asks. It keeps values that an operator has set, and restarts nothing.",
  ],
  examples: { "pgraft ctl tune --dry-run": "Only show the proposal" },
  options: { ...CONFIRM_OPTIONS, all: flagOption("Also replace the values that an operator has set") },
  run: async ({ options }, session) => {
    const answer = await session.client.call("GET /v1/tuning");
    const differing = answer.parameters.filter(({ value, current }) => value !== current);
    const changes = differing.filter((one) => options.all || !one.by_operator);
    const lines = [
      `The smallest member has ${answer.machine}.`,
      ...differing.map((one) => {
        const { name, value, current, reason } = one;
        if (!changes.includes(one)) {
          return `  ${name} = ${current} stays, as an operator set it; --all makes it ${value}`;
        }
        const by = one.by_operator ? ", which replaces an operator's value" : "";
        return `${formatConfigChange({ name, from: current, to: value })}: ${reason}${by}`;
      }),
    ].map(escapeLine);
    if (changes.length === 0) return await session.print(answer, [...lines, "There is nothing to change."]);
    if (!await session.mayProceed(options, lines)) return;
    if (options.yes) { for (const line of lines.filter((one) => !/^[+~]/.test(one))) await session.note(line.trim()); }
    const parameters = Object.fromEntries(changes.map(({ name, value }) => [name, value]));
    const by = { comment: tuningComment(changes), expect: answer.version };
    return await submitConfigChange(session, "POST /v1/config", { parameters }, by);
  },
});
