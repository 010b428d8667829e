/**
 * `ctl health report`: saves the cluster's state for a bug report. The contacted node collects and redacts it.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import type { CliCommand } from "../../framework/command.ts";
import { commandFailure } from "../../framework/failure.ts";
import { flagOption, optionalArgument } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { FILE_TYPE } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { formatData } from "../output.ts";

/** Never overwrites a file. Only the owner may read it, because a report still contains addresses and names. */
async function writeNewFile(file: string, text: string): Promise<void> {
  try {
    await Deno.writeTextFile(file, text, { createNew: true, mode: 0o600 });
  } catch (error) {
    throw commandFailure(
      `Could not write the report: ${messageOf(error)}`,
      "Specify a file that does not exist yet, or - for standard output",
    );
  }
}

export const BUG_REPORT_COMMAND: CliCommand = ctlCommand({
  path: "ctl health report",
  summary: "Write a diagnostics file for a bug report, with secrets redacted",
  about: [
    "The JSON file contains the cluster state and history, the findings of pgraft ctl health doctor, and each " +
    "node's settings and recent log lines. Only one node has to be running; unreachable nodes are listed in " +
    "the file.",
    "Passwords, tokens, statements and shell commands are redacted. Addresses, paths, role and database names, " +
    "and RAISE messages from your functions are not. Review the file before sharing it.",
  ],
  examples: { "pgraft ctl health report": "Write pgraft-report-TIME.json" },
  options: { noLogs: flagOption("Omit the logs") },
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

    // For example, 20270131T140530Z.
    const time = io.now().toISOString().replaceAll(/[-:]|\.\d+/g, "");
    const file = args.file ?? `pgraft-report-${time}.json`;
    await writeNewFile(file, await formatData("json", report));
    await session.printSuccess({ file, missing }, `Wrote ${escapeLine(file)}; review the file before sharing it`);
  },
});
