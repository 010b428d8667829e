/**
 * `ctl health` and related commands, with which a script checks the cluster or waits for it.
 *
 * @module
 */
import type { ClusterJson, MemberJson } from "../../../server/status/schemas.ts";
import type { CliCommand } from "../../framework/command.ts";
import { CommandFailure, EXIT } from "../../framework/failure.ts";
import { flagOption } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { ctlCommand } from "../command.ts";
import { followOperation } from "../follow.ts";
import { fetchCurrentCluster, servesAs } from "../members.ts";
import { waitTimeoutOption } from "../options.ts";
import type { CtlSession } from "../session.ts";
import { findingLines } from "./findings.ts";
import { verdictOf } from "./status.ts";

/** Lists the findings (the cluster's own diagnoses) that make it unhealthy. Warnings and notices do not. */
function healthProblems({ findings }: ClusterJson): string[] {
  return findings.filter(({ severity }) => severity === "problem").map(({ title, text }) => `${title}. ${text}`);
}

/** Waits until the cluster is healthy and its fault tolerance is known, and prints its problems meanwhile. */
async function waitUntilHealthy(session: CtlSession): Promise<ClusterJson> {
  return await followOperation(session, {
    name: "Cluster startup or recovery",
    hint: "Run pgraft ctl failover status to see what the cluster is waiting for",
    poll: async () => {
      try {
        const cluster = await session.client.cluster();
        const [problem] = healthProblems(cluster);
        if (problem !== undefined) return { state: "running", text: problem };
        // Just after a node has rejoined, nothing shows yet that the next one can be stopped.
        const { service } = cluster;
        if (service?.code === "fault_tolerance_unknown") return { state: "running", text: service.text };
        return { state: "done", result: cluster };
      } catch (error) {
        if (!(error instanceof CommandFailure)) throw error;
        // Waiting does not help against rejected credentials.
        if (error.kind === "denied") throw error;
        // The node may still be starting.
        return { state: "running", text: error.message };
      }
    },
  });
}

function identityOf(member: MemberJson | undefined): Pick<MemberJson, "id" | "name"> | null {
  return member ? { id: member.id, name: member.name } : null;
}

export const HEALTH_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
    path: "ctl health",
    aliases: ["ctl cluster health", "ctl node health"],
    summary: "Check health, run diagnostics, or write a bug report",
    about: [
      "Exits with code 0 only if there are no problems: the cluster is writable, every node is in service, " +
      "failover is not paused, backups work if configured, and no resource has run out or expired. Warnings are " +
      "also printed, and affect the verdict as in pgraft ctl status, but not the exit code.",
    ],
    examples: { "pgraft ctl health": "Check the health of the cluster" },
    options: { wait: flagOption("Wait until the cluster is healthy, up to --timeout") },
    run: async ({ options: { wait } }, session) => {
      const cluster = wait ? await waitUntilHealthy(session) : await session.client.cluster();
      const problems = healthProblems(cluster);
      const healthy = problems.length === 0;

      const details = findingLines(cluster.findings.filter(({ severity }) => severity !== "notice"), session);
      if (cluster.backup) details.unshift(escapeLine(cluster.backup.text));
      const lines = [verdictOf(cluster), ...details.map((line) => `  ${line}`)];
      await session.print({ healthy, problems, findings: cluster.findings }, lines);

      // This takes precedence, because without a quorum the node's findings may be out of date.
      if (!cluster.has_quorum) return EXIT.noLeader;
      return healthy ? EXIT.ok : EXIT.failure;
    },
  }),
  ctlCommand({
    path: "ctl leader",
    instead: "ctl status",
    summary: "Show the primary and the Raft leader, which may be different nodes",
    examples: { "pgraft ctl leader --json": "Print the ID and name of the primary and the Raft leader" },
    run: async (_call, session) => {
      const cluster = await fetchCurrentCluster(session);
      const primary = identityOf(cluster.members.find((member) => servesAs(member, "primary")));
      const leader = identityOf(cluster.members.find(({ id }) => id === cluster.leader_id));
      const lines = [`Primary: ${primary?.name ?? "none"}`, `Raft leader: ${leader?.name ?? "none"}`];
      await session.print({ primary, leader }, lines.map(escapeLine));
    },
  }),
  ctlCommand({
    path: "ctl bootstrap run",
    instead: "ctl health --wait",
    summary: "Wait until a new cluster has a primary and all standbys are streaming",
    about: ["Nodes bootstrap and clone the database automatically, so this command only waits."],
    examples: { "pgraft ctl bootstrap run": "Wait for the cluster after starting its nodes" },
    options: { timeout: waitTimeoutOption(30) },
    run: async (_call, session) => {
      const { primary } = await waitUntilHealthy(session);
      await session.print(
        { primary },
        `The cluster is ready; its primary is ${primary ? session.nameOf(primary.id) : "none"}`,
      );
    },
  }),
];
