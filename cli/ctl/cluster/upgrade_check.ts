/**
 * `ctl upgrade --check`, which guides a rolling upgrade of pgraft or of PostgreSQL's minor version. The operator
 * installs the packages; this command says which node is next, and whether it may be restarted now.
 *
 * The cluster's feature level determines which features of pgraft are enabled. The operator raises it once all nodes
 * support a higher one.
 *
 * @module
 */
import type { RoutersJson, StandaloneRouterJson } from "../../../server/status/router_schemas.ts";
import type { Outcome } from "../../framework/command.ts";
import { commandFailure, EXIT } from "../../framework/failure.ts";
import { escapeLine } from "../../framework/text.ts";
import { ApiFailure } from "../api_failure.ts";
import { countOf, routerTableLines } from "../router_format.ts";
import type { CtlSession } from "../session.ts";
import { fetchNodeVersions, type NodeVersions, versionLines } from "./versions.ts";

const HTTP_CONFLICT = 409;

/** Compares two versions. A pre-release such as `1.0.0-rc.1` is older than its release. */
function isOlder(version: string | null, other: string | null): boolean {
  if (version === null || other === null) return false;
  if (version.startsWith(`${other}-`)) return true;
  if (other.startsWith(`${version}-`)) return false;
  return version.localeCompare(other, "en", { numeric: true }) < 0;
}

/** The highest feature level that a node supports. One that has not reported it ranks below all others. */
function supportedLevel(node: NodeVersions): number {
  return node.max_feature_level ?? 0;
}

function hasOlderPgraft(node: NodeVersions, other: NodeVersions): boolean {
  return isOlder(node.pgraft, other.pgraft) || supportedLevel(node) < supportedLevel(other);
}

/**
 * Lists the nodes that still need the upgrade. Upgrading pgraft leaves PostgreSQL running, so PostgreSQL's version
 * counts only once all nodes run the same pgraft.
 */
function findBehind(nodes: readonly NodeVersions[]): NodeVersions[] {
  const behind = nodes.filter((node) => nodes.some((other) => hasOlderPgraft(node, other)));
  if (behind.length > 0) return behind;
  return nodes.filter((node) => nodes.some((other) => isOlder(node.postgresql, other.postgresql)));
}

/** Lists the standalone routers that are older than any node. One that reports no version is older than all. */
function findOutdatedRouters(routers: RoutersJson | undefined, nodes: readonly NodeVersions[]): StandaloneRouterJson[] {
  const inContact = routers?.standalone.filter(({ lost_ms }) => lost_ms === null) ?? [];
  return inContact.filter(({ version }) => version === null || nodes.some(({ pgraft }) => isOlder(version, pgraft)));
}

function outdatedRouterLines(
  routers: RoutersJson | undefined,
  outdated: readonly StandaloneRouterJson[],
  { paint }: CtlSession,
): string[] {
  const lines = outdated.length === 0
    ? []
    : ["", "Standalone routers left to upgrade:", ...routerTableLines(outdated, paint)];
  const unlisted = routers?.tokens.reduce((sum, token) => sum + token.unlisted, 0) ?? 0;
  if (unlisted > 0) lines.push(`Not checked, because there are too many to list: ${countOf(unlisted, "router")}`);
  return lines;
}

/**
 * Returns why no node may be restarted now, or null. The check covers all nodes instead of the next one, which may be
 * down because its new version does not start, and still be listed with the old version.
 */
async function findRestartBlocker({ client }: CtlSession): Promise<string | null> {
  try {
    await client.call("GET /v1/restart", { node: null });
    return null;
  } catch (error) {
    if (error instanceof ApiFailure && error.problem.status === HTTP_CONFLICT) return error.problem.detail;
    throw error;
  }
}

/** Names the next node of a rolling upgrade, the primary last. Fails while the cluster cannot spare a node. */
export async function checkUpgrade(session: CtlSession): Outcome {
  const blocker = await findRestartBlocker(session);
  const nodes = await fetchNodeVersions(session);
  const primaryLast = nodes.toSorted((a, b) => Number(a.role === "primary") - Number(b.role === "primary"));
  const behind = findBehind(primaryLast).map(({ id }) => id);
  const next = behind[0] ?? primaryLast[0]?.id;
  if (next === undefined) throw commandFailure("The cluster has no nodes yet");

  const { feature_level: level } = await session.client.call("GET /v1/nodes");
  const canRaiseLevel = nodes.every((node) => supportedLevel(node) > level);
  const { routers } = await session.client.cluster();
  const outdated = findOutdatedRouters(routers, nodes);
  const lines = [
    ...versionLines(nodes, session),
    ...outdatedRouterLines(routers, outdated, session),
    "",
    `The cluster is at feature level ${level}`,
  ];
  if (canRaiseLevel) lines.push("After verifying this version, run pgraft ctl upgrade level");
  if (behind.length === 0) {
    lines.push(`All nodes run the same versions. Start an upgrade with ${session.nameOf(next)}`);
  } else {
    lines.push(`Nodes left to upgrade: ${behind.join(", ")}. ${session.nameOf(next)} is next`);
  }

  const allowed = blocker === null;
  lines.push(allowed ? "The upgrade can proceed" : `Do not restart a node yet: ${escapeLine(blocker)}`);
  const body = { nodes, level, behind, next, allowed, reason: blocker, outdated_routers: outdated };
  await session.printSuccess(body, lines);
  return allowed ? EXIT.ok : EXIT.failure;
}
