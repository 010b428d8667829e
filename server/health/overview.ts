import {
  delayToNextTick,
  every,
  messageOf,
  pause,
  systemClock,
  type Timer,
} from "../../base/mod.ts";
import { activeBackupJob } from "../../pg/archive/mod.ts";
import { ARCHIVE } from "../backup/member.ts";
import { backupJobToJson } from "../backup/routes.ts";
import { SCHEDULE } from "../ha/jobs.ts";
import { countFailoverCandidates, historyToJson } from "../ha/responses.ts";
import { jobToJson } from "../ha/routes.ts";
import {
  booleanParameter,
  defineRoute,
  jsonAnswers,
  respondWith,
} from "../platform/http/define_route.ts";
import { Problem, type Right } from "../platform/http/problem.ts";
import type { Route, RouteResponse } from "../platform/http/route.ts";
import { followStream } from "../platform/http/streams.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { logger } from "../platform/observe/logger.ts";
import { MEMBER_TABLE } from "../platform/state/parts.ts";
import type { MemberVitals } from "./facts.ts";
import type { Health } from "./health.ts";
import { CHART_INTERVAL_MS } from "./monitor.ts";
import {
  CHARTS_RESPONSE,
  type MemberVitalsJson,
  OVERVIEW_RESPONSE,
  type OverviewJson,
} from "./schemas.ts";
import { clusterToJson } from "./status.ts";
import {
  isMemberSilent,
  type Situation,
  summarizeCluster,
} from "./troubles.ts";

const LOG = logger("api");
/** How many pages a node serves at once; more are refused as busy, and go to another node. */
export const MAX_OVERVIEW_STREAMS = 500;
/** The time between two lines while nothing happens. */
const REFRESH_MS = 2000;
/** A failover makes many events. They share a line, so that open pages take little from the takeover. */
const GATHER_MS = 100;
/** The client then calls again, so a revoked token stops working. */
const STREAM_LIFE_MS = 60_000;

/** The routes that the page's first screen reads. */
export function overviewRoutes(health: Health): Route[] {
  const follow = createOverviewStreams(
    health.node,
    () => overviewToJson(health),
  );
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
            ...overviewToJson(health),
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
        respondWith(CHARTS_RESPONSE, { samples: health.monitor.samples() }),
    }),
  ];
}

/** Measures the cluster until the node stops, also while no page is open: the charts and the times of troubles need it. */
export async function monitorCluster(health: Health): Promise<void> {
  const { monitor, questions, ha, node } = health;
  const { clock, signal } = node;
  while (true) {
    const delayMs = delayToNextTick(clock.nowMs(), CHART_INTERVAL_MS);
    await pause(clock, delayMs, signal);
    if (signal.aborted) return;
    try {
      await monitor.measure(
        questions,
        node.status().members.filter((one) => node.isReachable(one)).map((
          { id },
        ) => id),
        () => clusterToJson(ha),
      );
      monitor.troubles(situationOf(health));
    } catch (error) {
      // All nodes judge the same answers, so an error here must not end them.
      LOG.debug("The cluster was not measured", { reason: messageOf(error) });
    }
  }
}

/** Throws on a node that is starting or was removed: it does not know how the cluster is. */
function situationOf(health: Health): Situation {
  const { ha, monitor, node: { machine } } = health;
  ha.node.requireMember();
  const { archive } = machine.get(ARCHIVE);
  const backupJob = archive && activeBackupJob(archive);
  return {
    nowMs: Date.now(),
    cluster: clusterToJson(health.ha),
    ...monitor.measurements(),
    changes: historyToJson(ha).history.toReversed(),
    candidates: countFailoverCandidates(ha),
    jobs: machine.get(SCHEDULE).map(jobToJson),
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

function overviewToJson(health: Health): Omit<OverviewJson, "right"> {
  const { node: { machine }, monitor } = health;
  const situation = situationOf(health);
  const { cluster, vitals, nowMs } = situation;
  const troubles = monitor.troubles(situation);
  return {
    node: health.node.id,
    at_ms: nowMs,
    summary: summarizeCluster(cluster, troubles),
    troubles,
    cluster,
    members: cluster.members.map((member) => ({
      id: member.id,
      version: machine.get(MEMBER_TABLE).get(member.id)?.version ?? "",
      answers: !isMemberSilent(member),
      ...vitalsToJson(vitals.get(member.id)),
    })),
    origins: health.node.memberOrigins(),
    change: situation.changes.at(-1) ?? null,
    sample: monitor.samples().at(-1) ?? null,
  };
}

/** Tells all streams when the overview may have changed. It has timers only while somebody listens. */
function watchForNews(
  { journal, signal }: Pick<LocalNode, "journal" | "signal">,
  tell: () => void,
): () => void {
  const clock = systemClock();
  let gathering: Timer | null = null;
  const ticking = every(clock, REFRESH_MS, tell);
  const unsubscribe = journal.onEvent(() => {
    gathering ??= clock.after(GATHER_MS, () => {
      gathering = null;
      tell();
    });
  });
  signal.addEventListener("abort", tell);
  return () => {
    ticking.cancel();
    gathering?.cancel();
    unsubscribe();
    signal.removeEventListener("abort", tell);
  };
}

/**
 * Returns the function that starts a stream of overviews. All streams share each line, so a hundred pages cost one
 * rendering. A slow client skips lines.
 */
export function createOverviewStreams(
  node: Pick<LocalNode, "journal" | "signal">,
  render: () => object,
): (right: Right, signal: AbortSignal) => RouteResponse {
  const listeners = new Set<() => void>();
  const lines = new Map<Right, Uint8Array>();
  let stopWatching = (): void => {};
  const lineFor = (right: Right): Uint8Array => {
    const line = lines.get(right) ??
      new TextEncoder().encode(`${JSON.stringify({ right, ...render() })}\n`);
    lines.set(right, line);
    return line;
  };
  // The client's next call gets the error.
  const lineOrNull = (right: Right): Uint8Array | null => {
    try {
      return lineFor(right);
    } catch {
      return null;
    }
  };
  const tell = (): void => {
    lines.clear();
    for (const listener of [...listeners]) listener();
  };
  return (right, signal) => {
    if (listeners.size >= MAX_OVERVIEW_STREAMS) {
      const detail =
        `${MAX_OVERVIEW_STREAMS} pages follow this node; ask another node`;
      throw new Problem("busy", detail, { headers: { "retry-after": "1" } });
    }
    if (listeners.size === 0) lines.clear();
    const endMs = performance.now() + STREAM_LIFE_MS;
    let sent = lineFor(right);
    const stream = followStream<Uint8Array>({
      signal,
      first: sent,
      keepAlive: () => null,
      next: (end) => {
        const isOver = node.signal.aborted || performance.now() > endMs;
        const line = isOver ? null : lineOrNull(right);
        if (line === null) end();
        return line === null || line === sent ? [] : [sent = line];
      },
      subscribe: ({ changed }) => {
        if (listeners.size === 0) stopWatching = watchForNews(node, tell);
        listeners.add(changed);
        return () => {
          listeners.delete(changed);
          if (listeners.size === 0) stopWatching();
        };
      },
    });
    const contentType = "application/x-ndjson";
    return { status: 200, contentType, text: "", stream };
  };
}
