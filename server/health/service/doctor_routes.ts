/**
 * The routes for diagnosis: the doctor, the bug report and the logs. The node that gets the request collects the data
 * directly from the other nodes, so these routes also work without a quorum.
 *
 * @module
 */
import { nullIf } from "../../../base/mod.ts";
import { serverLogOf } from "../../ha/ha.ts";
import type { JsonOf } from "../../platform/http/contract.ts";
import { Problem } from "../../platform/http/problem.ts";
import { bindRoutes, type Route } from "../../platform/http/route.ts";
import { MemberCall, type MemberResponses } from "../../platform/member_call.ts";
import { explainToJson, historyToJson } from "../../status/failover.ts";
import { type LogPageRequest, pageOfAgentLog, readServerLogPage } from "../inspect/logs.ts";
import { redactConfig, redactDeeply, redactServerLog } from "../inspect/redaction.ts";
import { type BUG_REPORT_RESPONSE, HEALTH_API } from "../schemas.ts";
import type { Health } from "./health.ts";

/** Binds the routes, and registers the remote calls with which other nodes fetch this node's data. */
export function doctorRoutes(health: Health): Route[] {
  const { node } = health;
  // Distinguishes this process's log cursors from those that were issued before a restart.
  const runId = Date.now().toString(36);
  const examination = new MemberCall(node, "facts", (_input: null) => health.meter.examine());
  const agentLog = new MemberCall(
    node,
    "agent_log",
    (page: LogPageRequest) => pageOfAgentLog(node.host.recentLogs(), runId, page),
  );
  const serverLog = new MemberCall(node, "postgresql_log", (page: LogPageRequest) => {
    health.ha.requireInstance();
    return readServerLogPage(serverLogOf(node.config), page);
  });

  /** Builds the bug report, with the last `lines` lines of each log. Parts that are unavailable go under `missing`. */
  async function gatherReport(lines: number): Promise<JsonOf<typeof BUG_REPORT_RESPONSE>> {
    // A node that has not joined has no cluster state, and reports only on itself.
    const ha = node.hasJoined ? health.ha : null;
    const cluster = ha ? await health.checked() : null;
    const members = cluster?.members ?? [node];
    const tail = { lines, after: "" };
    const [facts, agentLogs, serverLogs] = await Promise.all([
      examination.callEach(members, null),
      agentLog.callEach(members, tail),
      serverLog.callEach(members.filter(({ kind }) => kind === "database"), tail),
    ]);

    // A secret may also appear in a log or an error message, so these values are removed from the whole report.
    const configs = ha?.state().configs.map(redactConfig) ?? [];
    const secrets = [health.members.secret.stored(), ...configs.flatMap((config) => config.secrets)];

    const missing = new Set<string>();
    if (!cluster) missing.add(node.waitingFor ?? "The node has not joined yet");
    for (const { reason } of [...facts.missing, ...agentLogs.missing, ...serverLogs.missing]) missing.add(reason);
    return redactDeeply({
      created_at: new Date().toISOString(),
      created_by: node.name,
      version: node.version,
      missing: [...missing],
      parts: {
        doctor: cluster && health.diagnose(facts),
        cluster,
        raft: ha && node.raft.status(),
        explain: ha && explainToJson(ha),
        history: ha ? historyToJson(ha).history : undefined,
        configurations: configs.map(({ shown }) => shown),
        members: byMember(facts, (all) => all),
        agent_logs: byMember(agentLogs, ({ lines }) => lines),
        postgresql_logs: byMember(serverLogs, ({ lines }) => redactServerLog(lines)),
      },
    }, secrets);
  }

  return bindRoutes(HEALTH_API, {
    "GET /v1/doctor": async () => {
      const examinations = await examination.callEach(node.members(), null);
      // Without a primary that responds, the check of sessions is reported as incomplete.
      const risks = await health.routing.askMoveRisks().catch(nullIf(Problem));
      return health.diagnose(examinations, risks ?? undefined);
    },
    "GET /v1/report": ({ lines }) => gatherReport(lines),
    "GET /v1/nodes/:id/logs": ({ id, postgresql, lines, after }) =>
      (postgresql ? serverLog : agentLog).ask(id, { lines, after }),
  });
}

/** Returns the formatted responses, keyed by member ID. */
function byMember<T>({ answers }: MemberResponses<T>, format: (answer: T) => unknown): Record<string, unknown> {
  return Object.fromEntries(answers.map(({ node_id, answer }) => [node_id, format(answer)]));
}
