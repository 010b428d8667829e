/**
 * Patroni-compatible health checks such as `/primary` and `/replica`, with which a load balancer finds the nodes that
 * have a role. They are answered from local state, without contacting PostgreSQL or another node.
 *
 * @module
 */
import { parseByteSize } from "../../base/mod.ts";
import { newestConfig, primaryId } from "../../pg/cluster/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { CLUSTER } from "../ha/state.ts";
import { type Parameter, stringParameter } from "../platform/http/contract.ts";
import { defineRoute, type Route } from "../platform/http/route.ts";
import { ROLE_RESPONSE } from "../platform/http/schemas.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { acceptsClients, lagOf, replayLagOf, tagsToJson } from "./node.ts";
import { liveReportOf, syncToJson } from "./service.ts";

const STANDBYS = ["sync", "quorum", "async"] as const;

/** Every commit waits for a `sync` standby. A `quorum` standby is one of those that may confirm it. */
type ServedRole = "primary" | "sync" | "quorum" | "async";

interface RoleCheck {
  readonly paths: readonly `/${string}`[];
  /** Completes "Whether this node is" in the API reference. */
  readonly description: string;
  /** The roles for which the check succeeds. */
  readonly roles: readonly ServedRole[];
}

/** The paths are Patroni's. */
const CHECKS: readonly RoleCheck[] = [
  { paths: ["/", "/primary", "/master", "/leader", "/read-write"], description: "the primary", roles: ["primary"] },
  { paths: ["/replica"], description: "a readable standby", roles: STANDBYS },
  { paths: ["/read-only"], description: "the primary or a readable standby", roles: ["primary", ...STANDBYS] },
  { paths: ["/sync", "/synchronous"], description: "a synchronous standby required for every commit", roles: ["sync"] },
  {
    paths: ["/read-only-sync", "/read-only-synchronous"],
    description: "the primary or a synchronous standby required for every commit",
    roles: ["primary", "sync"],
  },
  { paths: ["/quorum"], description: "a synchronous or quorum standby", roles: ["sync", "quorum"] },
  {
    paths: ["/read-only-quorum"],
    description: "the primary, or a synchronous or quorum standby",
    roles: ["primary", "sync", "quorum"],
  },
  { paths: ["/async", "/asynchronous"], description: "an asynchronous standby", roles: ["async"] },
  { paths: ["/standby-leader"], description: "the leader of a standby cluster (never true in pgraft)", roles: [] },
];

/** The value of `lag` if the request has none. */
const NO_LAG_LIMIT = Infinity;

const LAG_PARAMETER: Parameter<number> = {
  ...stringParameter("Maximum replay lag of a standby, such as 16MB"),
  read: (text, refuse) => text === null ? NO_LAG_LIMIT : parseByteSize(text) ?? refuse("expected a size, such as 16MB"),
};

/** The unauthenticated role checks for load balancers. The HTTP status is the result. */
export function roleRoutes(ha: Ha): Route[] {
  const checks = CHECKS.flatMap((check) => check.paths.map((path) => roleRoute(ha, path, check)));
  return [...checks, readinessRoute(ha)];
}

function roleRoute(ha: Ha, path: `/${string}`, { description, roles }: RoleCheck): Route {
  return defineRoute(`GET ${path}`, {
    access: "open",
    summary: `Check whether this node is ${description}`,
    params: { lag: LAG_PARAMETER },
    response: ROLE_RESPONSE,
  }, ({ lag }, { query }) => {
    const role = isPrimary(ha) ? "primary" : standbyRole(ha, lag);
    if (role === null || !roles.includes(role)) return { ok: false };
    // A check for the primary alone ignores the query's filters.
    const isOnlyForPrimary = roles.every((accepted) => accepted === "primary");
    return { ok: isOnlyForPrimary || fitsQuery(ha.node, role, query) };
  }, ({ ok }) => ok);
}

function readinessRoute(ha: Ha): Route {
  return defineRoute("GET /readiness", {
    access: "open",
    summary: "Check whether this node is the primary or a standby that has caught up",
    params: {
      lag: LAG_PARAMETER,
      mode: stringParameter("With `write`, lag is measured by received instead of replayed WAL"),
    },
    response: ROLE_RESPONSE,
  }, ({ lag, mode }) => {
    const configuredLimit = newestConfig(ha.state())?.cluster.maximumLagBytes ?? NO_LAG_LIMIT;
    const limit = lag === NO_LAG_LIMIT ? configuredLimit : lag;
    return { ok: isPrimary(ha) || streamsWithin(ha, limit, mode === "write" ? "write" : "apply") };
  }, ({ ok }) => ok);
}

/**
 * Whether this node is a standby that accepts clients and lags by at most `maxLagBytes`. In mode `write`, WAL counts
 * once it is received; in mode `apply`, once it is replayed.
 */
function streamsWithin(ha: Ha, maxLagBytes: number, mode: "write" | "apply"): boolean {
  const report = liveReportOf(ha, ha.node.id);
  if (report?.state !== "streaming") return false;
  const refusesClients = report.isClosed || report.loginsRefused !== undefined;
  if (refusesClients) return false;
  if (maxLagBytes === NO_LAG_LIMIT) return true;

  const unreceivedBytes = lagOf(ha, report);
  const unreplayedBytes = mode === "write" ? 0 : replayLagOf(report);
  // An unknown lag might exceed any limit.
  if (unreceivedBytes === null || unreplayedBytes === null) return false;
  return unreceivedBytes + unreplayedBytes <= maxLagBytes;
}

/** Whether this node is the open primary. Without a Raft leader it may have been replaced, so the result is false. */
function isPrimary(ha: Ha): boolean {
  const { id, raft } = ha.node;
  if (!ha.reports.isStarted || raft.leadership().leaderId === 0) return false;

  const { phase } = ha.state();
  return phase.kind === "open" && primaryId(ha.state()) === id && acceptsClients(ha.reports.report(id));
}

/** Returns this node's role as a standby; null if clients should not read from it. */
function standbyRole(ha: Ha, maxLagBytes: number): ServedRole | null {
  const { id } = ha.node;
  const member = ha.state().members.get(id);
  if (!member || member.maintenance || member.tags.noloadbalance) return null;
  return streamsWithin(ha, maxLagBytes, "apply") ? syncRoleOf(ha, id) : null;
}

/** Classifies a standby by whether commits must wait for it, may be confirmed by it, or ignore it. */
export function syncRoleOf(ha: Ha, id: number): typeof STANDBYS[number] {
  const rule = syncToJson(ha);
  if (!rule?.standbys.includes(id) || rule.required === 0) return "async";
  return rule.required < rule.standbys.length ? "quorum" : "sync";
}

/** Whether this node passes the filters `tag_NAME=VALUE` and `replication_state`. Other parameters are ignored. */
function fitsQuery({ id, machine }: LocalNode, role: ServedRole, query: URLSearchParams): boolean {
  const member = machine.get(CLUSTER).members.get(id);
  const tags = new Map(
    Object.entries(member ? tagsToJson(member.tags) : {}).map(([name, value]) => [`tag_${name}`, String(value)]),
  );
  return [...query].every(([name, value]) => {
    // A standby has a role only while it streams, so no other state can match.
    if (name === "replication_state") return role === "primary" || value === "streaming";
    if (name.startsWith("tag_")) return tags.get(name) === value.toLowerCase();
    return true;
  });
}
