/**
 * The view of one node, at `#/node/ID`: its status, disks, replication slots and logs.
 *
 * @module
 */
/** @import { MemberJson, MemberVitalsJson, OverviewJson, PageView, ResponseFrom } from "./core/types.ts" */
import { requestTo } from "./core/api.js";
import {
  dataTable,
  diskBar,
  factList,
  hasPermission,
  missingMembers,
  panel,
  quiet,
  withResponse,
} from "./core/components.js";
import { actionButton } from "./core/dialog.js";
import { h, tag } from "./core/dom.js";
import { byId, countText, nodeName, sizeText, timeText } from "./core/format.js";
import { state } from "./core/state.js";
import { maintenanceAction, reloadAction, restartAction, switchoverAction } from "./actions.js";
import { replaceAction } from "./join.js";
import { lastTestText } from "./routers.js";
import { cloneProgressText, roleText, stateText } from "./scene.js";

const LOG_LINES = 100;

/** `#/node/ID/postgresql` shows PostgreSQL's log instead of pgraft's. */
function isPostgresLogSelected() {
  return state.route[2] === "postgresql";
}

/** @param {OverviewJson} overview */
function selectedMember(overview) {
  return overview.cluster.members.find(({ id }) => `${id}` === state.route[1]);
}

/**
 * How much of the primary's hot set a standby holds; null if it is not warmed.
 *
 * @param {MemberJson} member
 */
function warmingText({ warming }) {
  if (!warming) return null;
  if (warming.share === null) return warming.error === null ? "unknown" : `unknown. ${warming.error}`;
  const percent = `${Math.round(100 * warming.share)} %`;
  return warming.state === "loading" ? `${percent}, loading` : percent;
}

/**
 * @param {OverviewJson} overview
 * @param {MemberJson} member
 * @param {MemberVitalsJson | undefined} vitals What the node reports about itself, such as its sessions and version.
 */
function nodeFacts(overview, member, vitals) {
  const { cluster } = overview;
  const { host, port, tags } = member;
  const upstream = member.upstream_id;
  const task = member.task;
  const enabledTags = Object.entries(tags).filter(([, value]) => value === true).map(([name]) => name);
  const sessions = vitals?.sessions ?? null;
  const routerTest = byId(cluster.routers?.nodes, member.id)?.self_test;
  const lag = `${sizeText(member.lag_bytes ?? 0)} to receive, ${sizeText(member.replay_lag_bytes ?? 0)} to replay`;
  return factList([
    [
      "Role",
      `${roleText(cluster, member)}, ${stateText(overview, member)}${cloneProgressText(member)}` +
      (member.maintenance ? ", in maintenance" : ""),
    ],
    ["Details", member.status_message ?? member.config?.error ?? null],
    ["Upstream", upstream ? `${nodeName(upstream)}; ${lag}` : null],
    ["Hot pages in memory", warmingText(member)],
    ["Sessions", sessions === null ? null : `${countText(sessions)} of ${vitals?.connection_limit}`],
    ["Router test", routerTest ? lastTestText(routerTest) : null],
    ["Pending restart", member.config?.pending_restart.join(", ") ?? null],
    ["PostgreSQL", host ? `${member.postgresql_version} at ${host}:${port}` : null],
    ["WAL", member.lsn ? `${member.lsn} on timeline ${member.timeline}` : null],
    ["pgraft", `${vitals?.version} at ${member.api}`],
    ["Raft", `${member.raft} at ${member.raft_address}`],
    ["Tags", enabledTags.join(", ")],
    ["Last task", task ? `${task.kind} at ${timeText(task.at_ms)}: ${task.state} ${task.reason}` : null],
  ]);
}

/** @param {MemberVitalsJson["disks"]} disks */
function disksOf(disks) {
  if (disks.length === 0) return quiet("The node has not reported its disks.");
  return disks.map((disk) => diskBar(disk.path, disk));
}

/** @param {ResponseFrom<"GET /v1/slots">["slots"][number]} slot */
function slotRow(slot) {
  const reader = slot.active ? "connected" : "none";
  return [
    slot.name,
    slot.database ? `${slot.type}, in ${slot.database}` : slot.type,
    slot.wal_status === "lost" ? "required WAL removed" : reader,
    sizeText(slot.retained_bytes),
    slot.safe_bytes === null ? "no limit" : sizeText(Math.max(0, slot.safe_bytes)),
  ];
}

function slotsTable() {
  return withResponse("GET /v1/slots", ({ slots, missing }) => {
    if (missing.length > 0) return missingMembers(missing);
    return dataTable(
      ["Slot", "Type", "Consumer", "Retained WAL", "Remaining until limit"],
      slots.map(slotRow),
      "No replication slots.",
    );
  });
}

/** @param {MemberJson} member */
function logPanel({ id, kind }) {
  const showsPostgres = isPostgresLogSelected();
  const tabs = [
    h("a.tab", { href: `#/node/${id}`, "aria-current": !showsPostgres && "true" }, "pgraft"),
    kind === "database" &&
    h("a.tab", { href: `#/node/${id}/postgresql`, "aria-current": showsPostgres && "true" }, "PostgreSQL"),
  ];
  if (!hasPermission("administer")) {
    return panel("Log", null, quiet("Viewing logs requires the administer permission."));
  }
  return panel(
    "Log",
    tabs,
    withResponse(
      "GET /v1/nodes/:id/logs",
      ({ lines }) =>
        h("div.log", { tabindex: 0, role: "group", "aria-label": "Log lines" }, tag("pre", lines.join("\n"))),
    ),
  );
}

/** @type {PageView} */
export const NODE_VIEW = {
  reads(overview) {
    const member = selectedMember(overview);
    if (!member) return [];
    const { id, kind } = member;
    const postgresql = isPostgresLogSelected();
    const requests = [];
    if (kind === "database") requests.push(requestTo("GET /v1/slots", { node: id }));
    if (hasPermission("administer")) {
      requests.push(requestTo("GET /v1/nodes/:id/logs", { id, lines: LOG_LINES, postgresql }));
    }
    return requests;
  },
  render(overview) {
    const { cluster, members } = overview;
    const member = selectedMember(overview);
    if (!member) return quiet("This node is not in the cluster.");
    const { id, name, kind, maintenance } = member;
    const vitals = byId(members, id);
    const actions = kind === "database" && [
      id !== cluster.primary?.id && actionButton("Make primary…", switchoverAction(cluster, id)),
      actionButton("Restart…", restartAction(cluster, `${id}`)),
      actionButton("Reload…", reloadAction(cluster, `${id}`)),
      actionButton(maintenance ? "End maintenance…" : "Maintenance…", maintenanceAction(member)),
    ];
    return [
      tag(
        "div.columns",
        panel(
          name,
          vitals?.is_reachable ? actions : actionButton("Replace…", replaceAction(member)),
          nodeFacts(overview, member, vitals),
        ),
        panel("Disks", null, disksOf(vitals?.disks ?? [])),
      ),
      kind === "database" && panel("Replication slots", null, slotsTable()),
      logPanel(member),
    ];
  },
};
