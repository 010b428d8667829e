import { newestConfig } from "../../pg/cluster/mod.ts";
import type { Route } from "../http/mod.ts";
import {
  type ClusterFacts,
  diagnoseCluster,
  type MemberFacts,
  redactConfig,
  redactDeeply,
  redactServerLog,
} from "../inspect/mod.ts";
import { explainToJson, historyToJson } from "../postgres/mod.ts";
import {
  BUG_REPORT_RESPONSE,
  type ClusterJson,
  DOCTOR_RESPONSE,
  type JsonOf,
} from "../schemas/mod.ts";
import { askEachMember, type GatheredAnswers } from "./ask_members.ts";
import { clusterToJson } from "./cluster.ts";
import type { NodeContext } from "./context.ts";
import {
  defineRoute,
  jsonAnswers,
  optionalIntegerParameter,
  respondWith,
} from "./define_route.ts";
import { askMoveRisks } from "./router.ts";

const REPORT_LINES = 1000;

/** The routes that examine the whole cluster. Neither needs a majority. */
export function doctorRoutes(context: NodeContext): Route[] {
  return [
    defineRoute({
      method: "GET",
      path: "/v1/doctor",
      access: "administer",
      summary: "Check all members for what will cause trouble later",
      answers: jsonAnswers(DOCTOR_RESPONSE),
      handle: async () => {
        const cluster = clusterToJson(context);
        const facts = await askEachMember(
          cluster.members,
          (id) => context.askMember(id, "facts", null),
        );
        const risks = await askMoveRisks(context).catch(() => undefined);
        return respondWith(
          DOCTOR_RESPONSE,
          diagnoseCluster({ ...factsOf(context, cluster, facts), risks }),
        );
      },
    }),
    defineRoute({
      method: "GET",
      path: "/v1/report",
      access: "administer",
      summary: "State, settings and logs of all members, for a bug report",
      query: {
        lines: optionalIntegerParameter(
          REPORT_LINES,
          "The most lines of each log",
          { max: REPORT_LINES },
        ),
      },
      answers: jsonAnswers(BUG_REPORT_RESPONSE),
      handle: async ({ query }) =>
        respondWith(
          BUG_REPORT_RESPONSE,
          await gatherReport(context, query.lines),
        ),
    }),
  ];
}

function factsOf(
  context: NodeContext,
  cluster: ClusterJson,
  { answers, missing }: GatheredAnswers<MemberFacts>,
): ClusterFacts {
  const ha = context.ha();
  const hba = (ha && newestConfig(ha.state())?.hba) ?? null;
  const members = answers.map(({ member_id, member, answer }) => ({
    id: member_id,
    name: member,
    ...answer,
  }));
  return { cluster, hba, members, missing };
}

function byMember<T>({ answers }: GatheredAnswers<T>): Record<string, T> {
  return Object.fromEntries(
    answers.map(({ member_id, answer }) => [member_id, answer]),
  );
}

async function gatherReport(
  context: NodeContext,
  lines: number,
): Promise<JsonOf<typeof BUG_REPORT_RESPONSE>> {
  const { askMember } = context;
  const ha = context.ha();
  // A node that has not joined reports on itself.
  const cluster = ha && clusterToJson(context);
  const members = cluster?.members ?? [context];
  const tail = { lines, after: "" };
  const [facts, agents, servers] = await Promise.all([
    askEachMember(members, (id) => askMember(id, "facts", null)),
    askEachMember(
      members,
      async (id) => (await askMember(id, "agent_log", tail)).lines,
    ),
    askEachMember(
      members.filter(({ kind }) => kind === "data"),
      async (id) =>
        redactServerLog((await askMember(id, "postgresql_log", tail)).lines),
    ),
  ]);
  const configs = ha?.state().configs.map(redactConfig) ?? [];
  const missing = [facts, agents, servers].flatMap((one) => one.missing);
  return redactDeeply({
    created_at: new Date().toISOString(),
    created_by: context.name,
    version: context.version,
    missing: [
      ...cluster ? [] : [context.waitingFor() ?? "The node has not joined yet"],
      ...new Set(missing.map(({ why }) => why)),
    ],
    parts: {
      doctor: cluster && diagnoseCluster(factsOf(context, cluster, facts)),
      cluster,
      raft: ha && context.raft.status(),
      explain: ha && explainToJson(ha),
      ...ha && historyToJson(ha),
      configurations: configs.map(({ shown }) => shown),
      members: byMember(facts),
      agent_logs: byMember(agents),
      postgresql_logs: byMember(servers),
    },
  }, [context.secret(), ...configs.flatMap(({ secrets }) => secrets)]);
}
