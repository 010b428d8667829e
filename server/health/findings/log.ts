/**
 * Writes health findings to the log.
 *
 * @module
 */
import type { EventLog } from "../../../base/mod.ts";
import type { FindingJson, SymptomJson } from "../../status/finding_schemas.ts";
import { ownTextOf } from "./symptoms.ts";

/** Logs one event for each problem or warning, and one for each of its consequences, under the finding's own code. */
export function logFindings(log: EventLog<"info">, findings: readonly FindingJson[]): void {
  function write({ code, title, member, severity }: SymptomJson, detail: string, cause?: string): void {
    log("info", code, `Health check: ${title}`, {
      affected_node: member ?? undefined,
      severity,
      caused_by: cause,
      detail,
    });
  }

  for (const finding of findings) {
    if (finding.severity === "notice") continue;
    write(finding, ownTextOf(finding));
    for (const consequence of finding.consequences) write(consequence, consequence.text, finding.code);
  }
}
