import {
  diagnoseBackups,
  diagnoseHba,
  diagnoseMembers,
  diagnoseSettings,
  diagnoseVersions,
} from "./cluster_rules.ts";
import {
  diagnoseArchiver,
  diagnoseDatabase,
  diagnoseMoves,
  diagnoseRetainedWal,
  diagnoseSlots,
  diagnoseWraparound,
} from "./database_rules.ts";
import type { ClusterFacts, Diagnoses } from "./facts.ts";
import {
  diagnoseCertificates,
  diagnoseClocks,
  diagnoseConnections,
  diagnoseDisks,
  diagnoseExpiry,
  diagnoseLimits,
  diagnoseLinks,
} from "./machine_rules.ts";
import type { DoctorJson } from "./schemas.ts";

/** Whether each kind of facts came from every member. */
function completeness(
  { cluster, members, missing, risks }: ClusterFacts,
): Record<"state" | "machines" | "databases" | "clocks" | "risks", boolean> {
  const machines = missing.length === 0;
  return {
    state: cluster.has_quorum,
    machines,
    risks: risks?.unexamined.length === 0 && risks.next === null,
    databases: machines && members.every((one) => one.databaseError === null),
    clocks: machines &&
      members.every(({ links }) =>
        links.every(({ port, clock }) => port !== "Raft" || clock)
      ),
  };
}

const CHECKS: readonly (readonly [
  name: string,
  rule: (facts: ClusterFacts) => Diagnoses,
  needs: keyof ReturnType<typeof completeness>,
])[] = [
  ["members", diagnoseMembers, "state"],
  ["reachability", diagnoseLinks, "machines"],
  ["versions", diagnoseVersions, "machines"],
  ["disks", diagnoseDisks, "machines"],
  ["clocks", diagnoseClocks, "clocks"],
  ["limits", diagnoseLimits, "databases"],
  ["hba", diagnoseHba, "state"],
  ["certificates", diagnoseCertificates, "machines"],
  ["slots", diagnoseSlots, "databases"],
  ["settings", diagnoseSettings, "machines"],
  ["database", diagnoseDatabase, "databases"],
  ["sessions", diagnoseMoves, "risks"],
  ["backups", diagnoseBackups, "state"],
];

/** The rules for what gets worse by itself. The overview applies them all the time. */
export const URGENT_RULES: Readonly<
  Record<
    | "disk"
    | "wraparound"
    | "connections"
    | "archiver"
    | "slot"
    | "certificate",
    (facts: ClusterFacts) => Diagnoses
  >
> = {
  disk: diagnoseDisks,
  wraparound: diagnoseWraparound,
  connections: diagnoseConnections,
  archiver: diagnoseArchiver,
  slot: diagnoseRetainedWal,
  certificate: diagnoseExpiry,
};

/** Applies all rules. It reads nothing but the facts. */
export function diagnoseCluster(facts: ClusterFacts): DoctorJson {
  const isComplete = completeness(facts);
  return {
    // A cluster without a target must not read "backups: ok".
    checks: CHECKS.filter(([name]) =>
      name !== "backups" || facts.cluster.backup
    ).map(([name, rule, needs]) => {
      const findings = [...rule(facts)];
      const worst = findings.find(({ severity }) => severity === "problem") ??
        findings[0];
      const status = worst?.severity ??
        (isComplete[needs] ? "ok" : "incomplete");
      return { name, status, findings };
    }),
  };
}
