/**
 * The routes for the web UI's first screen. One response has the summary, the findings and each node's vitals, so that
 * the screen shows one consistent moment.
 *
 * @module
 */
import { bindRoutes, jsonResponse, type Route } from "../../platform/http/route.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import { MEMBER_TABLE } from "../../platform/state/member_table.ts";
import { clientAddresses, formatConnection } from "../../router/dsn.ts";
import { routersToJson } from "../../router/routes.ts";
import { historyRecordToJson } from "../../status/failover.ts";
import { isNodeUnreachable } from "../../status/schemas.ts";
import { summarizeCluster } from "../findings/summary.ts";
import type { Disk, Vitals } from "../measure/facts.ts";
import { HEALTH_API, type MemberVitalsJson, type OverviewJson } from "../schemas.ts";
import type { Health } from "./health.ts";
import { OverviewStreams } from "./overview_streams.ts";

/** Binds `/v1/overview` and `/v1/charts`. */
export function overviewRoutes(health: Health): Route[] {
  const streams = new OverviewStreams(health.node, () => {
    const overview = overviewToJson(health);
    // Rendering is synchronous, so fetch missing measurements in the background, for the next update.
    health.node.background.spawn(() => health.checked().catch(logAtDebug("Could not collect health data")));
    return overview;
  });
  return bindRoutes(HEALTH_API, {
    "GET /v1/overview": async ({ follow }, { identity, request }) => {
      health.node.requireMember();
      await health.checked();
      const permission = identity.permission ?? "read";
      return follow
        ? streams.follow(permission, request.signal)
        : jsonResponse({ permission, ...overviewToJson(health) });
    },
    "GET /v1/charts": () => ({ samples: health.monitor.samples }),
  });
}

function vitalsToJson(
  { disks = [], server, router }: Partial<Vitals> = {},
): Omit<MemberVitalsJson, "id" | "version" | "deployment" | "is_reachable"> {
  return {
    sessions: server?.sessions ?? null,
    connection_limit: server?.connectionLimit ?? null,
    disks: measuredDisksToJson(disks),
    router: router ? routerSessionsToJson(router) : null,
  };
}

function measuredDisksToJson(disks: readonly Disk[]): MemberVitalsJson["disks"] {
  const measured = [];
  for (const { path, usage } of disks) {
    if (usage) measured.push({ path, free_bytes: usage.freeBytes, size_bytes: usage.sizeBytes });
  }
  return measured;
}

function routerSessionsToJson({ sessions, waiting }: NonNullable<Vitals["router"]>): MemberVitalsJson["router"] {
  const readWrite = sessions.filter(({ port }) => port === "read_write");
  const readOnly = sessions.filter(({ port }) => port === "read_only");
  return {
    waiting,
    read_write: readWrite.reduce((sum, { count }) => sum + count, 0),
    read_only: readOnly.map(({ node, count }) => ({ node, count })),
  };
}

/** Returns the connection string for applications; null without a router. */
function dsnOf(node: LocalNode): string | null {
  const routing = routersToJson(node);
  const routers = clientAddresses(routing, "read_write");
  if (routers.length === 0) return null;

  return formatConnection("url", {
    routers,
    user: "USER",
    database: "DATABASE",
    caFile: routing.ca_file,
    failoverTimeoutMs: routing.failover_timeout_ms,
  });
}

/** Builds the overview. Throws on a node that is starting or was removed, whose view of the cluster is unreliable. */
function overviewToJson(health: Health): Omit<OverviewJson, "permission"> {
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
      // The defaults apply until a new member has registered itself.
      version: node.state(MEMBER_TABLE).get(member.id)?.version ?? "",
      deployment: node.state(MEMBER_TABLE).get(member.id)?.runs ?? "systemd",
      is_reachable: !isNodeUnreachable(member),
      ...vitalsToJson(monitor.vitals.get(member.id)),
    })),
    dsn: dsnOf(node),
    api_origins: node.memberOrigins(),
    primary_change: change ? historyRecordToJson(ha, change) : null,
    sample: monitor.samples.at(-1) ?? null,
  };
}
