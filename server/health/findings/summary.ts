/**
 * The headline of the web UI: whether clients can write, and the most severe finding.
 *
 * @module
 */
import { describeSpare } from "../../ha/availability/service.ts";
import { ASYNCHRONOUS_SUMMARY } from "../../ha/messages/asynchronous_mode.ts";
import { type ClusterJson, describeLayout } from "../../ha/schemas.ts";
import type { OverviewJson } from "../schemas.ts";
import { isStop, stopsWrites, symptomsOf } from "./findings.ts";

/** Says in one sentence whether clients can write, and what is worst. */
export function summarizeCluster({ service, backup, sync, findings, layout }: ClusterJson): OverviewJson["summary"] {
  const backups = backup ? `${backup.text}.` : "No backups are set up.";
  if (stopsWrites(findings)) {
    return { level: "down", text: `${service?.text ?? "There is no database yet"}.`, detail: service ? backups : "" };
  }
  if (symptomsOf(findings).some(isStop)) {
    return { level: "warning", text: `${service?.text ?? "There is no database yet"}.`, detail: "Work is under way." };
  }
  const worst = findings.find(({ severity }) => severity !== "notice");
  const start = service ? "Writable" : "The key-value store is writable";
  const spare = !service
    ? "No member has PostgreSQL."
    : sync?.mode === "off"
    ? `${ASYNCHRONOUS_SUMMARY}.`
    : `${describeSpare(service.code, service.spare_nodes)}.`;
  const places = describeLayout({ layout }).map((one) => `${one}. `).join("");
  if (worst) {
    const text = `${start}, but ${worst.title}.`;
    return { level: "warning", text, detail: `${spare} ${places}${backups}` };
  }
  return {
    level: "ok",
    text: `${start}. ${spare}${backup ? ` ${backup.claim}.` : ""}`,
    detail: places + backups,
  };
}
