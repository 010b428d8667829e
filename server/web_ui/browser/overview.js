/**
 * The overview, which is the first view: the cluster diagram, the findings, the charts, and how to connect.
 *
 * @module
 */
/** @import { Markup, OverviewJson, PageView } from "./core/types.ts" */
import { call, logAndIgnore, requestTo } from "./core/api.js";
import { commandBox, diskBar, factList, panel, quiet } from "./core/components.js";
import { actionButton } from "./core/dialog.js";
import { h, tag } from "./core/dom.js";
import { nodeName, sizeText } from "./core/format.js";
import { state } from "./core/state.js";
import { pauseAction, reloadAction, restartAction, switchoverAction } from "./actions.js";
import { chartsPanel } from "./charts.js";
import { clusterDiagram } from "./diagram.js";
import { findingsPanel, isInContainers } from "./findings.js";
import { addNodeAction } from "./join.js";
import { standaloneRouterCards, standaloneRoutersPanel } from "./routers.js";
import { liveScene, standaloneFlow } from "./scene.js";
import { changeTimeline } from "./timeline.js";

/**
 * Renders the buttons that inject faults into the demo cluster.
 *
 * The browser may call only members, so it reaches `pgraft demo` through their key-value store. Only one node may fail
 * at a time: without a quorum, the store could not pass on the request to restore it.
 *
 * @param {OverviewJson} overview
 */
function demoPanel({ cluster }) {
  const statusEntry = state.responses["GET /v1/kv/:key*"]?.value;
  const isHealthy = cluster.service?.code === "writable";
  const hasStoppedNode = cluster.members.some(({ state }) => state === "stopped");
  /** @type {(selector: string, label: string, value: string, isEnabled: boolean) => Markup} */
  const button = (selector, label, value, isEnabled) =>
    h(selector, {
      type: "button",
      disabled: !isEnabled,
      // The node that receives the request may be killed before it responds.
      onclick: () => call("PUT /v1/kv/:key*", { key: "demo/request", body: { value } }).catch(logAndIgnore),
    }, label);
  return h(
    "section.panel.demo",
    { "aria-label": "Demo" },
    tag("p", tag("strong", "This is a demo. "), statusEntry?.value ?? ""),
    tag(
      "div.row",
      button("button.primary", "Kill the primary", "kill", isHealthy),
      button("button", "Freeze the primary", "freeze", isHealthy),
      button("button", "Recover the node", "mend", hasStoppedNode && cluster.has_quorum),
    ),
  );
}

/** @param {OverviewJson} overview */
function clusterPanel(overview) {
  const { cluster, primary_change: change } = overview;
  return panel(
    "Cluster",
    [
      actionButton("Switch over…", switchoverAction(cluster)),
      actionButton("Restart…", restartAction(cluster)),
      actionButton("Reload…", reloadAction(cluster)),
      actionButton(cluster.paused ? "Resume…" : "Pause…", pauseAction(cluster.paused ? "resume" : "pause")),
      !isInContainers(overview) && actionButton("Add a node…", addNodeAction(cluster)),
    ],
    tag(
      "div",
      standaloneRouterCards(cluster.routers),
      clusterDiagram(liveScene(overview), state.diagramRem, standaloneFlow(cluster)),
    ),
    tag("small.legend", tag("span.writes", "writes, WAL"), tag("span.reads", "reads")),
    change?.from ? changeTimeline(change) : null,
  );
}

/** @type {[string, string][]} */
const GLOSSARY = [
  ["Primary", "The node that accepts writes. Standbys replicate from it, and one is promoted if it fails."],
  ["Router", "The proxy that routes clients to the current primary. It runs on each node, or standalone."],
  ["WAL, lag", "PostgreSQL's write-ahead log, and how much of it a standby has yet to apply."],
  ["Raft leader", "The node that coordinates the cluster's decisions. It need not be the primary."],
  ["Witness", "A node that counts toward the quorum but has no database."],
  ["Timeline", "A branch of WAL history. PostgreSQL starts a new one at each promotion."],
];

/**
 * Renders the connection string, and each node's disk with the least free space.
 *
 * @param {OverviewJson} overview
 */
function databasePanels({ dsn, members }) {
  const bytes = state.responses["GET /v1/statistics"]?.value?.database_bytes;
  const disks = [];
  for (const member of members) {
    const [fullest] = member.disks.toSorted((a, b) => a.free_bytes - b.free_bytes);
    if (fullest) disks.push(diskBar(nodeName(member.id), fullest));
  }
  return tag(
    "div.columns",
    panel(
      "Connect",
      null,
      dsn
        ? [
          commandBox(dsn),
          quiet(
            "Lists every router, so clients can connect while a node is down. For other formats, run pgraft ctl dsn.",
          ),
        ]
        : quiet("No node has a router."),
      tag("details", tag("summary", "Glossary"), factList(GLOSSARY)),
    ),
    panel("Disks", bytes ? tag("span.quiet", `Total database size: ${sizeText(bytes)}`) : null, disks),
  );
}

/** With more findings than this, they take the whole width. */
const MAX_FINDINGS_BESIDE = 2;

/**
 * Returns the CSS class that arranges the diagram and the findings.
 *
 * @param {number} findingCount
 */
function layoutFor(findingCount) {
  if (findingCount > MAX_FINDINGS_BESIDE) return "stacked";
  return findingCount > 0 ? "troubled" : "healthy";
}

/** @type {PageView} */
export const OVERVIEW_VIEW = {
  reads({ cluster }) {
    const requests = [];
    if (state.isDemo) requests.push(requestTo("GET /v1/kv/:key*", { key: "demo/status", stale: true }));
    if (cluster.primary && cluster.service?.writable) requests.push(requestTo("GET /v1/statistics"));
    return requests;
  },
  render: (overview) => [
    state.isDemo && demoPanel(overview),
    tag(
      `div.columns.${layoutFor(overview.cluster.findings.length)}`,
      clusterPanel(overview),
      findingsPanel(overview),
    ),
    chartsPanel(overview),
    standaloneRoutersPanel(overview.cluster.routers),
    databasePanels(overview),
  ],
};
