import { every, systemClock, type Timer } from "../../../base/mod.ts";
import { historyRecordToJson } from "../../ha/status/responses.ts";
import { isMemberSilent } from "../../ha/schemas.ts";
import type { Right } from "../../platform/http/contract.ts";
import { busyProblem } from "../../platform/http/problem.ts";
import { bindRoutes, jsonResponse, type Route, type RouteResponse } from "../../platform/http/route.ts";
import { followStream } from "../../platform/http/streams.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import { MEMBER_TABLE } from "../../platform/state/parts.ts";
import { formatConnection } from "../../router/dsn.ts";
import { routersToJson } from "../../router/routes.ts";
import type { Vitals } from "../measure/facts.ts";
import { summarizeCluster } from "../findings/findings.ts";
import type { Health } from "./health.ts";
import { HEALTH_API, type MemberVitalsJson, type OverviewJson } from "../schemas.ts";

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
  const streams = new OverviewStreams(health.node, () => {
    const overview = overviewToJson(health);
    // A line can't wait, so this measures what is missing for the next one.
    health.node.background.spawn(() => health.checked().catch(logAtDebug("The cluster was not measured")));
    return overview;
  });
  return bindRoutes(HEALTH_API, {
    "GET /v1/overview": async ({ follow }, { identity, request }) => {
      health.node.requireMember();
      await health.checked();
      const right = identity.right ?? "read";
      return follow ? streams.follow(right, request.signal) : jsonResponse({ right, ...overviewToJson(health) });
    },
    "GET /v1/charts": () => ({ samples: health.monitor.samples }),
  });
}

function vitalsToJson(
  { disks = [], server, router }: Partial<Vitals> = {},
): Omit<MemberVitalsJson, "id" | "version" | "runs" | "answers"> {
  const sessions = Map.groupBy(router?.sessions ?? [], ({ port }) => port);
  return {
    sessions: server?.sessions ?? null,
    connection_limit: server?.connectionLimit ?? null,
    disks: disks.flatMap(({ path, usage }) =>
      usage ? [{ path, free_bytes: usage.freeBytes, size_bytes: usage.sizeBytes }] : []
    ),
    router: !router ? null : {
      waiting: router.waiting,
      read_write: (sessions.get("read_write") ?? []).reduce((sum, { count }) => sum + count, 0),
      read_only: (sessions.get("read_only") ?? []).map(({ node, count }) => ({ node, count })),
    },
  };
}

function dsnOf(node: LocalNode): string | null {
  const { routers: all, ca_file: caFile, failover_timeout_ms: failoverTimeoutMs } = routersToJson(node);
  const routers = all.flatMap(({ host, read_write: port }) => port === null ? [] : { host, port });
  return routers.length === 0
    ? null
    : formatConnection("url", { routers, user: "USER", database: "DATABASE", caFile, failoverTimeoutMs });
}

/** Throws on a node that is starting or was removed: it does not know how the cluster is. */
function overviewToJson(health: Health): Omit<OverviewJson, "right"> {
  const { node, ha, monitor } = health;
  node.requireMember();
  const cluster = health.cluster();
  const change = ha.state().history.at(-1);
  return {
    node: node.id,
    at_ms: Date.now(),
    summary: summarizeCluster(cluster),
    cluster,
    members: cluster.members.map((member) => ({
      id: member.id,
      version: node.state(MEMBER_TABLE).get(member.id)?.version ?? "",
      runs: node.state(MEMBER_TABLE).get(member.id)?.runs ?? "systemd",
      answers: !isMemberSilent(member),
      ...vitalsToJson(monitor.vitals.get(member.id)),
    })),
    dsn: dsnOf(node),
    origins: node.memberOrigins(),
    change: change ? historyRecordToJson(ha, change) : null,
    sample: monitor.samples.at(-1) ?? null,
  };
}

/** Streams of overviews. All share each line, so a hundred pages cost one rendering. A slow client skips lines. */
export class OverviewStreams {
  readonly #listeners = new Set<() => void>();
  readonly #lines = new Map<Right, Uint8Array>();
  #stopWatching = (): void => {};

  constructor(private readonly node: Pick<LocalNode, "journal" | "signal">, private readonly render: () => object) {}

  follow(right: Right, signal: AbortSignal): RouteResponse {
    const listeners = this.#listeners;
    if (listeners.size >= MAX_OVERVIEW_STREAMS) {
      throw busyProblem(`${MAX_OVERVIEW_STREAMS} pages follow this node; ask another node`);
    }
    if (listeners.size === 0) this.#lines.clear();
    const endMs = performance.now() + STREAM_LIFE_MS;
    let sent = this.#line(right);
    const stream = followStream<Uint8Array>({
      signal,
      first: sent,
      keepAlive: () => null,
      next: (end) => {
        try {
          if (!this.node.signal.aborted && performance.now() <= endMs) {
            const line = this.#line(right);
            return line === sent ? [] : [sent = line];
          }
        } catch {
          // The client's next call gets the error.
        }
        end();
        return [];
      },
      subscribe: ({ changed }) => {
        if (listeners.size === 0) this.#watch();
        listeners.add(changed);
        return () => {
          listeners.delete(changed);
          if (listeners.size === 0) this.#stopWatching();
        };
      },
    });
    return { status: 200, contentType: "application/x-ndjson", text: "", stream };
  }

  #line(right: Right): Uint8Array {
    const line = this.#lines.get(right) ?? new TextEncoder().encode(`${JSON.stringify({ right, ...this.render() })}\n`);
    this.#lines.set(right, line);
    return line;
  }

  /** Tells all streams when the overview may have changed. There are timers only while somebody listens. */
  #watch(): void {
    const { journal, signal } = this.node;
    const tell = (): void => {
      this.#lines.clear();
      for (const listener of [...this.#listeners]) listener();
    };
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
    this.#stopWatching = () => {
      ticking.cancel();
      gathering?.cancel();
      unsubscribe();
      signal.removeEventListener("abort", tell);
    };
  }
}
