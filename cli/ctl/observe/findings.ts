/**
 * Formats health findings, each with the command that fixes it.
 *
 * @module
 */
import type { FindingJson } from "../../../server/status/finding_schemas.ts";
import type { Io } from "../../framework/io.ts";
import { escapeLine } from "../../framework/text.ts";
import type { CtlSession } from "../session.ts";

const SEVERITY_STYLES = { problem: "red", warning: "yellow", notice: "reset" } as const;
/** The position before each `pgraft` in a chain of shell commands. */
const BEFORE_PGRAFT = /(?<=^|&& )(?=pgraft )/g;

/** Formats a finding as one unescaped line. */
export function describeFinding({ severity, is_expected, title, text }: FindingJson): string {
  return `${is_expected ? "in progress" : severity}: ${title}. ${text}`;
}

/** Formats a finding's command. A user who ran ctl with sudo needs sudo for that command too. */
export function remedyLine({ command }: FindingJson, { env }: Io): string {
  const runnable = env["SUDO_USER"] ? command.replaceAll(BEFORE_PGRAFT, "sudo ") : command;
  return escapeLine(`$ ${runnable}`);
}

/** Formats each finding with its command. Nothing is wrapped, so that commands can be pasted. */
export function findingLines(findings: readonly FindingJson[], { paint, io }: CtlSession): string[] {
  return findings.flatMap((finding) => [
    paint(
      SEVERITY_STYLES[finding.is_expected ? "notice" : finding.severity] ?? "red",
      escapeLine(describeFinding(finding)),
    ),
    `  ${remedyLine(finding, io)}`,
  ]);
}
