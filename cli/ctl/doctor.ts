import { messageOf } from "../../base/mod.ts";
import {
  BUG_REPORT_RESPONSE,
  type DiagnosisJson,
  DOCTOR_RESPONSE,
} from "../../server/schemas/mod.ts";
import type { CliCommand } from "../command.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import { flagOption, optionalArgument } from "../options.ts";
import { escapeLine, wrapText } from "../style.ts";
import { FILE_TYPE } from "../text_types.ts";
import { inspectMembers, PLAIN_COLUMNS } from "./inspect.ts";
import { formatData } from "./output.ts";
import { ctlCommand, printNote, printResult, printSuccess } from "./session.ts";

const STYLES = {
  ok: "green",
  incomplete: "yellow",
  warning: "yellow",
  problem: "red",
} as const;
const NAME_COLUMNS = 14;

/** Members with the same finding share it. A command is not wrapped, so that it can be pasted. */
function findingLines(findings: readonly DiagnosisJson[]): string[] {
  const groups = Map.groupBy(findings, ({ text, command }) => text + command);
  return [...groups.values()].flatMap((same) => {
    const members = same.flatMap(({ member }) => member ?? []).join(", ");
    return same.slice(0, 1).flatMap(({ text, command }) => [
      ...wrapText(
        escapeLine(`  ${members && `${members}: `}${text}`),
        PLAIN_COLUMNS,
      ),
      `    $ ${escapeLine(command)}`,
    ]);
  });
}

const DOCTOR: CliCommand = ctlCommand({
  path: "ctl doctor",
  aliases: ["ctl bootstrap validate"],
  summary: "Find what will cause trouble later, and say how to mend it",
  about: [
    "It checks versions, disks, clocks, limits, pg_hba rules, certificates, slots, settings, and whether each member " +
    "reaches each other. It changes nothing, and exits with 1 if it finds a problem.",
    "Run a suggested command on the machine of the member that the finding names, and fill in the words in capitals.",
  ],
  examples: [{ line: "pgraft ctl doctor", does: "Check all members" }],
  options: {
    strict: flagOption({ help: "Exit with 1 unless every check is ok" }),
  },
  args: {},
  run: async ({ options }, session) => {
    const { checks } = await inspectMembers(
      session,
      DOCTOR_RESPONSE,
      "/v1/doctor",
    );
    const lines = checks.flatMap(({ name, status, findings }) => [
      escapeLine(name).padEnd(NAME_COLUMNS) +
      session.paint(STYLES[status] ?? "red", escapeLine(status)),
      ...findingLines(findings),
    ]);
    await printResult(session, { checks }, lines.join("\n"));
    const fails = checks.some(({ status }) =>
      options.strict ? status !== "ok" : status === "problem"
    );
    return fails ? EXIT.failure : EXIT.ok;
  },
});

async function writeNewFile(file: string, text: string): Promise<void> {
  try {
    await Deno.writeTextFile(file, text, { createNew: true, mode: 0o600 });
  } catch (error) {
    throw new CommandFailure(
      `The report can't be written: ${messageOf(error)}`,
      EXIT.failure,
      ["Name a file that does not exist yet, or - for standard output"],
    );
  }
}

const REPORT: CliCommand = ctlCommand({
  path: "ctl report",
  summary: "Write one file for a bug report, with secrets redacted",
  about: [
    "The file is JSON. It holds the cluster's state and history, the doctor's findings, and each member's settings " +
    "and last log lines. One running node is enough; the file names the members that did not answer.",
    "Passwords, tokens, statements and shell commands are redacted. Addresses, paths, the names of roles and databases, " +
    "and what your own functions RAISE are not: read the file before you publish it.",
  ],
  examples: [{
    line: "pgraft ctl report",
    does: "Write pgraft-report-TIME.json",
  }],
  options: { noLogs: flagOption({ help: "Leave the logs out" }) },
  args: {
    file: optionalArgument(FILE_TYPE, "A new file, or - for standard output"),
  },
  run: async ({ options, args }, session) => {
    const { io, output } = session;
    const report = await inspectMembers(
      session,
      BUG_REPORT_RESPONSE,
      options.noLogs ? "/v1/report?lines=0" : "/v1/report",
    );
    const { missing } = report;
    for (const why of missing) {
      await printNote(session, `Not in the report: ${why}`);
    }
    if (args.file === "-") {
      await io.out(formatData(output === "table" ? "json" : output, report));
      return EXIT.ok;
    }
    const time = io.now().toISOString().replaceAll(/[-:]|\.\d+/g, "");
    const file = args.file ?? `pgraft-report-${time}.json`;
    await writeNewFile(file, formatData("json", report));
    await printSuccess(
      session,
      { file, missing },
      `Wrote ${escapeLine(file)}; read it before you publish it`,
    );
    return EXIT.ok;
  },
});

/** The commands that examine the whole cluster. */
export const DOCTOR_COMMANDS: readonly CliCommand[] = [DOCTOR, REPORT];
