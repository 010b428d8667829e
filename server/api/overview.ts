import {
  delayToNextTick,
  messageOf,
  pause,
  systemClock,
} from "../../base/mod.ts";
import { activeBackupJob } from "../../pg/archive/mod.ts";
import type { Route } from "../http/mod.ts";
import type { MemberVitals } from "../inspect/mod.ts";
import { logger } from "../observe/mod.ts";
import {
  CHART_INTERVAL_MS,
  isMemberSilent,
  type Situation,
  summarizeCluster,
} from "../overview/mod.ts";
import { countFailoverCandidates, historyToJson } from "../postgres/mod.ts";
import {
  CHARTS_RESPONSE,
  type MemberVitalsJson,
  OVERVIEW_RESPONSE,
  type OverviewJson,
} from "../schemas/mod.ts";
import { backupJobToJson } from "./backup_status.ts";
import { clusterToJson, reachableMembers } from "./cluster.ts";
import { type NodeContext, requireHa, requireMember } from "./context.ts";
import {
  booleanParameter,
  defineRoute,
  jsonAnswers,
  respondWith,
} from "./define_route.ts";
import { createOverviewStreams } from "./overview_stream.ts";
import { memberOrigins } from "./page.ts";
import { jobToJson } from "./schedule.ts";

const LOG = logger("api");

/** The routes that the page's first screen reads. */
export function overviewRoutes(context: NodeContext): Route[] {
  const follow = createOverviewStreams(context, () => overviewToJson(context));
  return [
    defineRoute({
      method: "GET",
      path: "/v1/overview",
      access: "read",
      summary: "The cluster in one sentence, what is wrong, and what helps",
      query: {
        follow: booleanParameter(
          "Send a line after each event and every two seconds, for a minute",
        ),
      },
      answers: jsonAnswers(OVERVIEW_RESPONSE),
      handle: ({ query }, { identity, request }) => {
        const right = identity.right ?? "read";
        return query.follow
          ? follow(right, request.signal)
          : respondWith(OVERVIEW_RESPONSE, {
            right,
            ...overviewToJson(context),
          });
      },
    }),
    defineRoute({
      method: "GET",
      path: "/v1/charts",
      access: "read",
      summary: "Writes, commit latency, lag and sessions of the last hour",
      answers: jsonAnswers(CHARTS_RESPONSE),
      handle: () =>
        respondWith(CHARTS_RESPONSE, { samples: context.monitor.samples() }),
    }),
  ];
}

/** Measures the cluster until the node stops, also while no page is open: the charts and the times of troubles need it. */
export async function monitorCluster(context: NodeContext): Promise<void> {
  const { monitor, askMember, stopSignal } = context;
  const clock = systemClock();
  while (true) {
    const delayMs = delayToNextTick(clock.nowMs(), CHART_INTERVAL_MS);
    await pause(clock, delayMs, stopSignal);
    if (stopSignal.aborted) return;
    try {
      await monitor.measure(
        askMember,
        reachableMembers(context),
        () => clusterToJson(context),
      );
      monitor.troubles(situationOf(context));
    } catch (error) {
      // All nodes judge the same answers, so an error here must not end them.
      LOG.debug("The cluster was not measured", { reason: messageOf(error) });
    }
  }
}

/** Throws on a node that is starting or was removed: it does not know how the cluster is. */
function situationOf(context: NodeContext): Situation {
  requireMember(context);
  const ha = requireHa(context);
  const { machine, monitor } = context;
  const { archive } = machine.archive();
  const backupJob = archive && activeBackupJob(archive);
  return {
    nowMs: Date.now(),
    cluster: clusterToJson(context),
    ...monitor.measurements(),
    changes: historyToJson(ha).history.toReversed(),
    candidates: countFailoverCandidates(ha),
    jobs: machine.schedule().map(jobToJson),
    backupJob: backupJob ? backupJobToJson(backupJob) : null,
  };
}

function vitalsToJson(
  vitals: MemberVitals | undefined,
): Omit<MemberVitalsJson, "id" | "version" | "answers"> {
  const { facts, load, router } = vitals ?? {};
  const sessions = Map.groupBy(router?.sessions ?? [], ({ port }) => port);
  return {
    sessions: load?.sessions ?? null,
    connection_limit: facts?.database?.connectionLimit ?? null,
    disks: (facts?.disks ?? []).flatMap(({ path, usage }) =>
      usage
        ? [{ path, free_bytes: usage.freeBytes, size_bytes: usage.sizeBytes }]
        : []
    ),
    router: !router ? null : {
      waiting: router.waiting,
      read_write: (sessions.get("read_write") ?? [])
        .reduce((sum, { count }) => sum + count, 0),
      read_only: (sessions.get("read_only") ?? [])
        .map(({ node, count }) => ({ node, count })),
    },
  };
}

function overviewToJson(context: NodeContext): Omit<OverviewJson, "right"> {
  const { machine, monitor } = context;
  const situation = situationOf(context);
  const { cluster, vitals, nowMs } = situation;
  const troubles = monitor.troubles(situation);
  return {
    node: context.id,
    at_ms: nowMs,
    summary: summarizeCluster(cluster, troubles),
    troubles,
    cluster,
    members: cluster.members.map((member) => ({
      id: member.id,
      version: machine.members().get(member.id)?.version ?? "",
      answers: !isMemberSilent(member),
      ...vitalsToJson(vitals.get(member.id)),
    })),
    origins: memberOrigins(context),
    change: situation.changes.at(-1) ?? null,
    sample: monitor.samples().at(-1) ?? null,
  };
}
