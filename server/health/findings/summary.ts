/**
 * The headline of the web UI: whether clients can write, and the most severe finding.
 *
 * @module
 */
import { ASYNCHRONOUS_SUMMARY } from "../../ha/policy_messages.ts";
import { describeSpareNodes } from "../../status/fault_tolerance.ts";
import { type ClusterJson, describeLayout } from "../../status/schemas.ts";
import type { OverviewJson } from "../schemas.ts";
import { isWriteOutage, stopsWrites, symptomsOf } from "./symptoms.ts";

/** Summarizes the cluster in a level, a headline and a line of detail. */
export function summarizeCluster(cluster: ClusterJson): OverviewJson["summary"] {
  const { service, backup, findings } = cluster;
  const backups = backup?.text ?? "Backups are not configured";

  if (symptomsOf(findings).some(isWriteOutage)) {
    const text = sentences(service?.text ?? "The database is not initialized yet");
    if (stopsWrites(findings)) return { level: "down", text, detail: service ? sentences(backups) : "" };
    // The outage is an expected part of a planned operation, such as a switchover.
    return { level: "warning", text, detail: sentences("A planned operation is in progress") };
  }

  // A cluster without PostgreSQL has no service status.
  const writable = service ? "Writable" : "The key-value store is writable";
  const tolerance = describeFaultTolerance(cluster);
  const layout = describeLayout(cluster);

  // The findings are sorted by severity. A notice needs no action, so it does not affect the headline.
  const worst = findings.find(({ severity }) => severity !== "notice");
  if (worst) {
    const text = sentences(`${writable}, but ${worst.title}`);
    return { level: "warning", text, detail: sentences(tolerance, ...layout, backups) };
  }

  if (!backup) return { level: "ok", text: sentences(writable, tolerance), detail: sentences(...layout, backups) };
  // `summary` is the short form of the backup status, without the result of the last test.
  return { level: "ok", text: sentences(writable, tolerance, backup.summary), detail: sentences(...layout) };
}

function describeFaultTolerance({ service, sync }: ClusterJson): string {
  if (!service) return "The cluster has no database nodes";
  if (sync?.mode === "off") return ASYNCHRONOUS_SUMMARY;
  return describeSpareNodes(service.code, service.spare_nodes);
}

/** Joins sentences, and ends each with a period. */
function sentences(...texts: readonly string[]): string {
  return texts.map((text) => `${text}.`).join(" ");
}
