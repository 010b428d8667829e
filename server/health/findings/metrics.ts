/**
 * Exports the findings as a Prometheus gauge. Most of the shipped alert rules select its series by finding code.
 *
 * @module
 */
import type { CollectedMetric, MetricSample } from "../../platform/observe/metrics.ts";
import type { FindingJson } from "../../status/finding_schemas.ts";
import { symptomsOf } from "./symptoms.ts";

export const FINDINGS_GAUGE: CollectedMetric<readonly FindingJson[]> = {
  name: "pgraft_findings",
  type: "gauge",
  help: "Health findings seen by this node, by code, severity and node; absent if there are none. " +
    "Findings expected during planned operations have severity=expected. " +
    "The cause label is the code of the underlying finding, if any",
  read: (findings) => {
    // A rule may yield the same code several times for a node. Such symptoms share a series, which counts them.
    const samples = new Map<string, MetricSample>();
    for (const finding of findings) {
      for (const symptom of symptomsOf([finding])) {
        const { code, member } = symptom;
        const severity = symptom.is_expected ? "expected" : symptom.severity;
        const labels = { code, severity, node: member ?? "", cause: symptom === finding ? "" : finding.code };
        const key = Object.values(labels).join();
        samples.set(key, { labels, value: (samples.get(key)?.value ?? 0) + 1 });
      }
    }
    return [...samples.values()];
  },
};
