import {
  type CollectedMetric,
  type Counter,
  LATENCY_BUCKETS_SECONDS,
  type MetricFamily,
  type MetricRegistry,
  type MetricSample,
  OTHER_LABEL,
} from "../observe/metrics.ts";
import type { HttpListenerStats } from "./connection_table.ts";

const STATUS_CLASSES = ["1xx", "2xx", "3xx", "4xx", "5xx"] as const;

/** The methods that get their own label value. A client can send any method, so the set must be bounded. */
const METHODS: ReadonlySet<string> = new Set([
  "GET",
  "HEAD",
  "POST",
  "PUT",
  "PATCH",
  "DELETE",
  "OPTIONS",
]);

/** Counts the requests of one route. */
interface RouteRecorder {
  /** Records the start of a request. */
  started(): void;
  /**
   * Records the end of a request, successful or not.
   *
   * @param method The request's method.
   * @param status The response's status.
   * @param tookMs How long it took.
   */
  finished(method: string, status: number, tookMs: number): void;
}

/** Counts HTTP requests. */
export interface HttpRecorder {
  /**
   * Makes the recorder of a route; keep it, one for each route.
   *
   * @param pattern The route's pattern, never a path that a client has chosen.
   * @returns The recorder.
   */
  route(pattern: string): RouteRecorder;
}

type Requests = MetricFamily<"route" | "method" | "status", Counter>;

/** Caches the counters by method and status class, so that a lookup allocates nothing. */
function createFinder(
  requests: Requests,
  route: string,
): (method: string, status: number) => Counter {
  const known = new Map<string, Counter[]>();

  function countersOf(method: string): Counter[] {
    const name = METHODS.has(method) ? method : OTHER_LABEL;
    const found = known.get(name);
    if (found !== undefined) return found;
    const made: Counter[] = [];
    known.set(name, made);
    return made;
  }

  return (method, status) => {
    const at = Math.min(Math.max(Math.trunc(status / 100), 1), 5) - 1;
    const counters = countersOf(method);
    return counters[at] ??= requests.with({
      route,
      method: METHODS.has(method) ? method : OTHER_LABEL,
      status: STATUS_CLASSES[at] ?? OTHER_LABEL,
    });
  };
}

/**
 * Defines the metrics of the HTTP API.
 *
 * @param registry The registry.
 * @returns The request recorder.
 */
export function defineHttpMetrics(registry: MetricRegistry): HttpRecorder {
  const requests = registry.counters({
    name: "pgraft_http_requests_total",
    help: "HTTP requests by route, method and class of status",
    labels: ["route", "method", "status"],
  });
  const durations = registry.histograms({
    name: "pgraft_http_request_duration_seconds",
    help: "Time until a response was handed over, by route",
    labels: ["route"],
    bounds: LATENCY_BUCKETS_SECONDS,
  });
  const inFlight = registry.gauge({
    name: "pgraft_http_requests_in_flight",
    help: "HTTP requests that are being answered",
  });

  return {
    route: (pattern) => {
      const find = createFinder(requests, pattern);
      const duration = durations.with({ route: pattern });
      return {
        started: () => inFlight.add(1),
        finished: (method, status, tookMs) => {
          inFlight.add(-1);
          find(method, status).add();
          duration.observe(tookMs / 1000);
        },
      };
    },
  };
}

/** The status of one HTTP listener. */
export interface HttpListenerStatus {
  /** `api` or `peers`; `postgresql` has only a certificate. */
  readonly name: string;
  /** Null until the listener has started. */
  readonly stats: HttpListenerStats | null;
  /** When the certificate expires; null without TLS. */
  readonly expiresAt: Date | null;
}

const METRICS: readonly CollectedMetric<readonly HttpListenerStatus[]>[] = [
  {
    name: "pgraft_server_connections",
    help:
      "Open connections of listeners with limits: those that other machines can reach, or that use TLS",
    type: "gauge",
    read: (servers) =>
      servers.flatMap(({ name, stats }): MetricSample[] =>
        stats === null
          ? []
          : [{ labels: { server: name }, value: stats.connections }]
      ),
  },
  {
    name: "pgraft_server_connections_cut_total",
    help: "Connections that were closed for exceeding a limit",
    type: "counter",
    read: (servers) =>
      servers.flatMap(({ name, stats }): MetricSample[] =>
        Object.entries(stats?.cuts ?? {}).map(([reason, value]) => ({
          labels: { server: name, reason },
          value,
        }))
      ),
  },
  {
    name: "pgraft_certificate_expiry_timestamp_seconds",
    help:
      "When the certificate in use expires, as a Unix time, by server: api, peers or postgresql",
    type: "gauge",
    read: (servers) =>
      servers.flatMap(({ name, expiresAt }): MetricSample[] =>
        expiresAt === null
          ? []
          : [{ labels: { server: name }, value: expiresAt.getTime() / 1000 }]
      ),
  },
];

/**
 * Defines the metrics of the node's HTTP listeners.
 *
 * @param registry The registry.
 * @param servers Returns the status of each listener.
 */
export function defineListenerMetrics(
  registry: MetricRegistry,
  servers: () => readonly HttpListenerStatus[],
): void {
  registry.read(servers, METRICS);
}
