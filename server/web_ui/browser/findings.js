/**
 * The overview's panel of health findings. Each shows its command, and a button or link that helps to fix it.
 *
 * @module
 */
/** @import { ClusterJson, FindingJson, Markup, OverviewJson } from "./core/types.ts" */
import { commandBox, factList, panel, quiet } from "./core/components.js";
import { actionButton } from "./core/dialog.js";
import { h, tag } from "./core/dom.js";
import { ageText, asSentence, byId, countText, nodeName, timeText } from "./core/format.js";
import { nodeNowMs } from "./core/state.js";
import { maintenanceAction, pauseAction, restartAction } from "./actions.js";
import { replaceAction } from "./join.js";

/**
 * Whether every member runs in a container, with or without Kubernetes.
 *
 * @param {OverviewJson} overview
 */
export function isInContainers({ members }) {
  return members.every(({ deployment }) => deployment === "container" || deployment === "kubernetes");
}

const URGENCIES = { problem: "Problem", warning: "Warning", notice: "Notice" };

/**
 * Says where to run a finding's command, judging by the program that it invokes.
 *
 * @param {OverviewJson} overview
 * @param {FindingJson} finding
 */
function whereToRun(overview, { code, command, member_id: id }) {
  const member = byId(overview.cluster.members, id);
  const [program, subcommand] = command.split(" ");
  if (program === "docker" || program === "kubectl") return "where you manage the containers";
  if (program === "pgraft" && subcommand === "ctl") {
    return isInContainers(overview) ? "in any node's container" : "on any node";
  }
  // Any other program acts on the machine that it runs on.
  if (code.startsWith("standalone_router_")) return "on the router's host";
  return member ? `on ${member.name} (${member.api.replace(/:\d+$/, "")})` : "on each unreachable node";
}

/**
 * Returns a button that fixes a finding, or a link to its details.
 *
 * @param {OverviewJson} overview
 * @param {FindingJson} finding
 * @returns {Markup}
 */
function helpFor(overview, { code, check, member_id: id, since_ms: sinceMs }) {
  const { cluster, primary_change: change } = overview;
  const member = byId(cluster.members, id);
  /** @type {(href: string, text: string) => Markup} */
  const link = (href, text) => h("a.button", { href }, text);
  if (check === "backups") return link("#/backups", "Show backups");
  switch (code) {
    case "node_unreachable":
      // The member does not respond.
      return member
        ? [actionButton(`Replace ${member.name}…`, replaceAction(member)), link(`#/node/${id}`, `Show ${member.name}`)]
        : null;
    case "upgrade":
    case "rollback_standby":
    case "upgrade_statistics":
    case "upgrade_files":
      return link("#/upgrade", "Show upgrade");
    case "paused":
      return actionButton("Resume…", pauseAction("resume"));
    case "restart":
      return actionButton("Restart…", restartAction(cluster, "--pending"));
    case "maintenance":
      return member ? actionButton("End maintenance…", maintenanceAction(member)) : null;
    case "locks":
    case "connections":
      return link("#/activity", "Show sessions");
    case "config":
      return link("#/history", "Show configuration history");
    case "failover":
      // The overview has the epoch of the latest change only, so an earlier failover links to the history.
      return link(change?.writes_stopped_at_ms === sinceMs ? `#/change/${change.epoch}` : "#/history", "Show details");
    default:
      return member ? link(`#/node/${member.id}`, `Show ${member.name}`) : null;
  }
}

/**
 * @param {OverviewJson} overview
 * @param {FindingJson} finding
 */
function findingCard(overview, finding) {
  const { code, title, text, command, member_id: id, since_ms: sinceMs } = finding;
  const severity = finding.is_expected ? "notice" : finding.severity;
  const time = timeText(sinceMs);
  const age = ageText(nodeNowMs() - sinceMs);
  const help = helpFor(overview, finding);
  // An upgrade pauses writes, but needs no intervention.
  const urgency = URGENCIES[code === "upgrade" ? "notice" : severity];
  return h(
    `li.finding.${severity}`,
    { key: `${code} ${id}`, "data-code": code },
    tag("h3", `${urgency}: ${title}`),
    tag("small", code === "failover" ? `At ${time}, ${age} ago` : `Active since ${time}, for ${age}`),
    tag("p", asSentence(text)),
    severity !== "notice" && [tag("small", `Run ${whereToRun(overview, finding)}:`), commandBox(command)],
    help && tag("div.row", help),
  );
}

/**
 * Names the standbys that must confirm a commit: "a or b", or "2 of a, b, c".
 *
 * @param {NonNullable<ClusterJson["sync"]>} sync
 */
function syncStandbysText({ required, standbys }) {
  const names = standbys.map(nodeName);
  if (required === 0) return "none";
  if (required === 1) return names.join(" or ");
  return `${required} of ${names.join(", ")}`;
}

/**
 * Renders the findings. If none needs attention, it adds a summary of the cluster.
 *
 * @param {OverviewJson} overview
 */
export function findingsPanel(overview) {
  const { findings, sync, primary, members } = overview.cluster;
  const versions = new Set(
    members.map((member) => member.postgresql_version).filter((version) => typeof version === "string"),
  );
  const hasOnlyNotices = findings.every(({ severity }) => severity === "notice");
  return panel(
    hasOnlyNotices ? "No action required" : "Needs attention",
    null,
    tag("ul.findings", findings.map((finding) => findingCard(overview, finding))),
    hasOnlyNotices && factList([
      ["Primary", primary && nodeName(primary.id)],
      ["Synchronous standbys", sync && syncStandbysText(sync)],
      ["PostgreSQL", [...versions].join(", ")],
      ["Nodes", countText(members.length)],
    ]),
    hasOnlyNotices && quiet("Run pgraft ctl health doctor to check for potential problems."),
  );
}
