/**
 * `ctl doctor`, which prints the result of the cluster's checks, and `ctl report`, which saves it for a bug report.
 *
 * @module
 */
import { messageOf, present } from "../../../base/mod.ts";
import type { FindingJson } from "../../../server/ha/schemas.ts";
import type { CliCommand } from "../../framework/command.ts";
import { commandFailure, EXIT } from "../../framework/failure.ts";
import type { Io } from "../../framework/io.ts";
import { flagOption, optionalArgument } from "../../framework/options.ts";
import { escapeLine, wrapText } from "../../framework/text.ts";
import { FILE_TYPE } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { formatData } from "../output.ts";
import { PLAIN_COLUMNS } from "../table.ts";
import { describeFinding, remedyLine } from "./findings.ts";

const STYLES = { ok: "green", incomplete: "yellow", warning: "yellow", problem: "red" } as const;
const NAME_COLUMNS = 14;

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

async function writeNewFile(file: string, text: string): Promise<void> {
  try {
    await Deno.writeTextFile(file, text, { createNew: true, mode: 0o600 });
  } catch (error) {
    throw commandFailure(
      `The report can't be written: ${messageOf(error)}`,
      "Name a file that does not exist yet, or - for standard output",
    );
  }
}

export const DOCTOR_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
    path: "ctl doctor",
    heading: "See how it is",
    aliases: ["ctl bootstrap validate"],
    summary: "Find what will cause trouble later, and say how to mend it",
    about: [
      "It checks versions, disks, clocks, limits, pg_hba rules, certificates, slots, settings, and whether each member " +
      "reaches each other. It changes nothing, and exits with 1 if it finds a problem.",
      "Run a suggested command on the machine of the member that the finding names, and fill in the words in capitals.",
    ],
    examples: { "pgraft ctl doctor": "Check all members" },
    options: { strict: flagOption("Exit with 1 unless every check is ok") },
    run: async ({ options }, session) => {
      const { checks } = await session.client.call("GET /v1/doctor");
      const lines = checks.flatMap(({ name, status, findings }) => [
        escapeLine(name).padEnd(NAME_COLUMNS) + session.paint(STYLES[status] ?? "red", escapeLine(status)),
        ...groupedLines(findings, session.io),
      ]);
      await session.print({ checks }, lines);
      const fails = checks.some(({ status }) => options.strict ? status !== "ok" : status === "problem");
      return fails ? EXIT.failure : EXIT.ok;
    },
  }),
  ctlCommand({
    path: "ctl report",
    heading: "Look closer",
    summary: "Write one file for a bug report, with secrets redacted",
    about: [
      "The file is JSON. It holds the cluster's state and history, the doctor's findings, and each member's settings " +
      "and last log lines. One running node is enough; the file names the members that did not answer.",
      "Passwords, tokens, statements and shell commands are redacted. Addresses, paths, the names of roles and databases, " +
      "and what your own functions RAISE are not: read the file before you publish it.",
    ],
    examples: { "pgraft ctl report": "Write pgraft-report-TIME.json" },
    options: { noLogs: flagOption("Leave the logs out") },
    args: { file: optionalArgument(FILE_TYPE, "A new file, or - for standard output") },
    run: async ({ options, args }, session) => {
      const { io, output } = session;
      const report = await session.client.call("GET /v1/report", { lines: options.noLogs ? 0 : null });
      const { missing } = report;
      for (const why of missing) await session.note(`Not in the report: ${why}`);
      if (args.file === "-") {
        await io.out(await formatData(output === "table" ? "json" : output, report));
        return;
      }

      const time = io.now().toISOString().replaceAll(/[-:]|\.\d+/g, "");
      const file = args.file ?? `pgraft-report-${time}.json`;
      await writeNewFile(file, await formatData("json", report));
      await session.printSuccess({ file, missing }, `Wrote ${escapeLine(file)}; read it before you publish it`);
    },
  }),
];
