/**
 * Describes the live cluster for the diagram: each node's role, state and colour, and its connections.
 *
 * @module
 */
/** @import { ClusterJson, MemberJson, OverviewJson, SceneFlow, SceneNode } from "./core/types.ts" */
import { ageText, byId, countText, sizeText } from "./core/format.js";
import { isBadTest } from "./routers.js";

/**
 * Returns a member's state, with a percentage while it copies data from another node.
 *
 * @param {OverviewJson} overview
 * @param {MemberJson} member
 */
export function stateText({ members }, { id, state, transfer_progress }) {
  if (!byId(members, id)?.is_reachable) return "unreachable";
  if (!transfer_progress?.total_bytes) return state === "waiting" ? "replication stopped" : state;
  const percent = Math.min(100, Math.floor(100 * transfer_progress.done_bytes / transfer_progress.total_bytes));
  return `${state === "cloning" ? state : "catching up"} ${percent} %`;
}

/**
 * Returns a suffix for `stateText`, such as " from node1, 3 min left"; empty if no progress is known.
 *
 * @param {MemberJson} member
 */
export function cloneProgressText({ state, transfer_progress }) {
  if (!transfer_progress?.total_bytes) return "";
  const remaining = transfer_progress.remaining_ms === null ? "" : `, ${ageText(transfer_progress.remaining_ms)} left`;
  const { source, done_bytes: compared, sent_bytes: sent } = transfer_progress;
  const sizes = state === "cloning" ? `, ${sizeText(compared)} compared, ${sizeText(sent)} sent` : "";
  return ` from ${source}${sizes}${remaining}`;
}

/**
 * Returns a node's role. Only the committed state can name the primary, so two are never shown.
 *
 * @param {ClusterJson} cluster
 * @param {MemberJson} member
 */
export function roleText({ primary, has_quorum: hasQuorum }, { id, kind, role }) {
  if (kind === "witness") return "Witness";
  if (id === primary?.id) return "Primary";
  if (role === "primary" && primary === null && hasQuorum) return "Promoting";
  return role === "standby" ? "Standby" : "Node";
}

/**
 * Describes a member's router and where its clients go; null if it has none, or does not respond.
 *
 * @param {OverviewJson} overview
 * @param {MemberJson} member
 * @returns {SceneNode["router"]}
 */
function routerOf({ cluster, members }, { id }) {
  const { router, is_reachable } = byId(members, id) ?? {};
  if (!router || !is_reachable) return null;
  const primary = cluster.service?.writable ? cluster.primary : null;
  const { waiting } = router;
  const writers = router.read_write;
  const readers = router.read_only;
  const count = readers.reduce((sum, group) => sum + group.count, writers + waiting);

  /** @type {SceneFlow[]} */
  const flows = [];
  if (primary) flows.push({ to: primary.id, kind: writers > 0 ? "writes" : "idle" });
  for (const { node } of readers) {
    if (byId(members, node)?.is_reachable) flows.push({ to: node, kind: "reads" });
  }
  const lastTest = byId(cluster.routers?.nodes, id)?.self_test;
  // "intermittent" does not fit the box.
  const label = lastTest?.state === "intermittent" ? "flaky" : lastTest?.state ?? "";
  const test = lastTest && { label, isBad: isBadTest(lastTest) };
  return { label: countText(count, "client"), isWaiting: primary === null || waiting > 0, test, flows };
}

/**
 * Returns where the clients of the standalone routers go; null if none of these can reach a primary.
 *
 * @param {ClusterJson} cluster
 * @returns {SceneFlow | null}
 */
export function standaloneFlow({ service, primary, routers }) {
  const isReaching = routers?.standalone.some(({ lost_ms, self_test }) =>
    lost_ms === null && self_test.state !== "failing"
  );
  if (!routers || !isReaching || !primary || !service?.writable) return null;
  return { to: primary.id, kind: routers.tokens.some(({ sessions }) => sessions > 0) ? "writes" : "idle" };
}

/**
 * Names a member's failure domain. The site is included only if there are several.
 *
 * @param {ClusterJson} cluster
 * @param {MemberJson} member
 */
function areaOf({ layout }, { id, zone }) {
  const sites = layout?.sites ?? [];
  const site = sites.find(({ members }) => members.includes(id));
  const parts = [];
  if (site && sites.length > 1) parts.push(`Site ${site.name}`);
  if (zone) parts.push(`Zone ${zone}`);
  return parts.join(" · ");
}

/** @param {MemberJson} member */
function isUp(member) {
  return member.state === "running" || member.state === "streaming";
}

/**
 * Returns a member's warnings and problems, including those that are consequences of another finding.
 *
 * @param {ClusterJson} cluster
 * @param {MemberJson} member
 */
function warningsOf({ findings }, { id }) {
  return findings
    .flatMap((finding) => [finding, ...finding.consequences])
    .filter((finding) => finding.member_id === id && finding.severity !== "notice");
}

/**
 * Returns a card's colour. The primary's depends on whether it accepts writes, and not on its warnings.
 *
 * @param {ClusterJson} cluster
 * @param {MemberJson} member
 * @returns {SceneNode["tone"]}
 */
function toneOf(cluster, member) {
  if (member.state === "stopped" || member.state === "failed") return "down";
  if (member.id === cluster.primary?.id) return cluster.service?.writable ? "primary" : "warning";
  return isUp(member) && warningsOf(cluster, member).length === 0 ? "ok" : "warning";
}

/**
 * Returns a card's last line: a warning or the session count, and any special Raft role.
 *
 * @param {OverviewJson} overview
 * @param {MemberJson} member
 */
function noteOf({ cluster, members }, member) {
  const parts = [];
  if (isUp(member)) {
    const sessions = byId(members, member.id)?.sessions ?? null;
    if (warningsOf(cluster, member).length > 0) parts.push("▲ warning");
    else if (sessions !== null) parts.push(countText(sessions, "session"));
  }
  if (member.read_replica) parts.push("Read replica");
  else if (member.raft === "leader" || member.raft === "learner") parts.push(`Raft ${member.raft}`);
  return parts.join(" · ");
}

/**
 * @param {ClusterJson} cluster
 * @param {MemberJson} member
 * @returns {SceneNode["stream"]}
 */
function streamOf(cluster, member) {
  if (!member.upstream_id) return null;
  const lagBytes = (member.lag_bytes ?? 0) + (member.replay_lag_bytes ?? 0);
  return {
    from: member.upstream_id,
    // A non-breaking space keeps the number with its unit.
    label: `lag ${sizeText(lagBytes).replace(" ", "\u00a0")}`,
    isLate: warningsOf(cluster, member).some(({ code }) => code === "lag" || code === "replay_lag"),
  };
}

/**
 * Returns the cluster's nodes, with those of one failure domain next to each other.
 *
 * @param {OverviewJson} overview
 * @returns {SceneNode[]}
 */
export function liveScene(overview) {
  const { cluster } = overview;
  const nodes = cluster.members.map((member) => ({
    id: member.id,
    name: member.name,
    area: areaOf(cluster, member),
    address: member.host ? `${member.host}:${member.port}` : member.api,
    role: roleText(cluster, member),
    state: member.maintenance ? "maintenance" : stateText(overview, member),
    note: noteOf(overview, member),
    tone: toneOf(cluster, member),
    stream: streamOf(cluster, member),
    router: routerOf(overview, member),
  }));
  return nodes.sort((a, b) => a.area.localeCompare(b.area));
}
