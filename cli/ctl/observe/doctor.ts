/**
 * `ctl health doctor`, which prints the result of the cluster's checks.
 *
 * A check reports findings. Each describes one thing that is wrong, and may name a command that fixes it.
 *
 * @module
 */
import { present } from "../../../base/mod.ts";
import type { FindingJson } from "../../../server/status/finding_schemas.ts";
import type { CliCommand } from "../../framework/command.ts";
import { EXIT } from "../../framework/failure.ts";
import type { Io } from "../../framework/io.ts";
import { flagOption } from "../../framework/options.ts";
import { escapeLine, wrapText } from "../../framework/text.ts";
import { ctlCommand } from "../command.ts";
import { PLAIN_COLUMNS } from "../table.ts";
import { describeFinding, remedyLine } from "./findings.ts";

const STYLES = { ok: "green", incomplete: "yellow", warning: "yellow", problem: "red" } as const;
const NAME_COLUMNS = 14;
const NOT_CHECKED = "The firewall in front of a router is not checked. To test it, connect from an application's host.";

/** Groups the members that have the same finding. Commands are not wrapped, so that they can be pasted. */
function groupedLines(findings: readonly FindingJson[], io: Io): string[] {
  const groups = Map.groupBy(findings, ({ text, command }) => text + command);
  const lines: string[] = [];
  for (const group of groups.values()) {
    const finding = present(group[0], "the first finding of a group");
    const title = group.map(({ title }) => title).join("; ");
    lines.push(...wrapText(escapeLine(`  ${describeFinding({ ...finding, title })}`), PLAIN_COLUMNS));
    lines.push(`    ${remedyLine(finding, io)}`);
  }
  return lines;
}

export const DOCTOR_COMMAND: CliCommand = ctlCommand({
  path: "ctl health doctor",
  aliases: ["ctl bootstrap validate"],
  summary: "Check for potential problems and suggest fixes",
  about: [
    "Checks versions, disks, clocks, limits, pg_hba rules, certificates, replication slots, settings, and " +
    "connectivity between nodes. Makes no changes, and exits with code 1 if a problem is found.",
    NOT_CHECKED,
    "Run each suggested command on the node named in the finding, and replace the uppercase placeholders.",
  ],
  examples: { "pgraft ctl health doctor": "Check all nodes" },
  options: { strict: flagOption("Exit with code 1 unless every check passes") },
  run: async ({ options }, session) => {
    const { checks } = await session.client.call("GET /v1/doctor");
    const lines = checks.flatMap(({ name, status, findings }) => [
      escapeLine(name).padEnd(NAME_COLUMNS) + session.paint(STYLES[status] ?? "red", escapeLine(status)),
      ...groupedLines(findings, session.io),
    ]);
    await session.print({ checks }, [...lines, "", ...wrapText(NOT_CHECKED, PLAIN_COLUMNS)]);

    const statuses = checks.map(({ status }) => status);
    if (options.strict) return statuses.every((status) => status === "ok") ? EXIT.ok : EXIT.failure;
    return statuses.includes("problem") ? EXIT.failure : EXIT.ok;
  },
});
