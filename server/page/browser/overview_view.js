/** @import { Markup, PageView, TroubleJson, ViewInput } from "./types.ts" */
import { changeStrip } from "./change.js";
import { chartsPanel } from "./charts.js";
import {
  addNodeAction,
  maintenanceAction,
  pauseAction,
  reloadAction,
  restartAction,
  switchoverAction,
} from "./cluster_actions.js";
import { DEMO_STATUS_PATH, demoPanel } from "./demo.js";
import { actionButton } from "./dialog.js";
import { h } from "./dom.js";
import {
  ageText,
  asSentence,
  capitalized,
  countText,
  nodeName,
  timeText,
} from "./format.js";
import { commandBox, factList, panel, quiet } from "./parts.js";
import { clusterPicture } from "./picture.js";
import { liveScene } from "./scene.js";

const URGENCIES = {
  problem: "Act now. Seen",
  warning: "Look soon. Seen",
  notice: "Seen",
};

/**
 * Where a trouble's command belongs.
 *
 * @param {ViewInput} input
 * @param {TroubleJson} trouble
 */
function placeOf({ overview }, { command, member_id: id }) {
  const member = overview.cluster.members.find((one) => one.id === id);
  if (command.startsWith("pgraft ctl")) return "on any node";
  return member
    ? `on ${member.name} (${member.api.replace(/:\d+$/, "")})`
    : "on each missing node";
}

/**
 * The button that mends a trouble, or the link to where it can be seen.
 *
 * @param {ViewInput} input
 * @param {TroubleJson} trouble
 * @returns {Markup}
 */
function helpFor(input, { kind, member_id: id, since_ms: sinceMs }) {
  const { cluster, change } = input.overview;
  const member = cluster.members.find((one) => one.id === id);
  /** @type {(href: string, text: string) => Markup} */
  const link = (href, text) => h("a.button", { href }, text);
  switch (kind) {
    case "paused":
      return actionButton(input, "Resume…", pauseAction(false));
    case "restart":
      return actionButton(
        input,
        "Restart…",
        restartAction(cluster, "--pending"),
      );
    case "maintenance":
      return member
        ? actionButton(input, "End it…", maintenanceAction(member))
        : null;
    case "locks":
    case "connections":
      return link("#/activity", "Show the sessions");
    case "backup":
    case "backup_job":
      return link("#/backups", "Show the backups");
    case "config":
      return link("#/history", "Go back to a version");
    case "failover":
      return link(
        change?.lost_at_ms === sinceMs
          ? `#/change/${change.epoch}`
          : "#/history",
        "See what happened",
      );
    default:
      return member ? link(`#/node/${member.id}`, `Show ${member.name}`) : null;
  }
}

/**
 * @param {ViewInput} input
 * @param {TroubleJson} trouble
 */
function troubleCard(input, trouble) {
  const {
    kind,
    severity,
    title,
    text,
    command,
    member_id: id,
    since_ms: sinceMs,
  } = trouble;
  const [time, age] = [
    timeText(sinceMs, input.nowMs),
    ageText(input.nowMs - sinceMs),
  ];
  const help = helpFor(input, trouble);
  return h(
    `li.trouble.${severity}`,
    { key: `${kind} ${id}`, "data-kind": kind },
    h("h3", {}, capitalized(title)),
    h(
      "small",
      {},
      kind === "failover"
        ? `At ${time}, ${age} ago`
        : `${URGENCIES[severity]} since ${time}, for ${age}`,
    ),
    // The doctor's texts may lead over to their command.
    h(
      "p",
      {},
      /, (or|then)$|for good$/.test(text) ? `${text}:` : asSentence(text),
    ),
    severity !== "notice" &&
      [h("small", {}, `Run ${placeOf(input, trouble)}:`), commandBox(command)],
    help && h("div.row", {}, help),
  );
}

/** @param {ViewInput} input */
function attentionPanel(input) {
  const { troubles, cluster } = input.overview;
  const { sync, primary, members } = cluster;
  const standbys = sync?.standbys.map((id) => nodeName(cluster, id)).join(", ");
  const isCalm = troubles.every(({ severity }) => severity === "notice");
  return panel(
    isCalm ? "Nothing needs you" : "What needs you",
    null,
    h("ul.stack", {}, troubles.map((trouble) => troubleCard(input, trouble))),
    isCalm && factList([
      ["Primary", primary && nodeName(cluster, primary.id)],
      [
        "Commits wait for",
        sync &&
        (sync.required ? `${sync.required} of ${standbys}` : "no standby"),
      ],
      ["Synchronous mode", sync?.mode ?? null],
      ["Epoch, timeline", primary && `${primary.epoch}, ${primary.timeline}`],
      [
        "PostgreSQL",
        [...new Set(members.flatMap((one) => one.postgresql_version ?? []))]
          .join(", "),
      ],
      ["Members", countText(members.length)],
    ]),
    isCalm &&
      quiet("pgraft ctl doctor looks for what may cause trouble later."),
  );
}

/** @param {ViewInput} input */
function clusterPanel(input) {
  const { app, overview } = input;
  const { cluster, change } = overview;
  return panel(
    "Cluster",
    [
      actionButton(input, "Switch over…", switchoverAction(cluster)),
      actionButton(input, "Restart…", restartAction(cluster)),
      actionButton(input, "Reload…", reloadAction(cluster)),
      actionButton(
        input,
        cluster.paused ? "Resume…" : "Pause…",
        pauseAction(!cluster.paused),
      ),
      actionButton(input, "Add a node…", addNodeAction(cluster)),
    ],
    clusterPicture(liveScene(overview), app.state.pictureRem),
    h(
      "small.legend",
      {},
      h("span.writes", {}, "writes, WAL"),
      h("span.reads", {}, "reads"),
    ),
    change?.from ? changeStrip(input, change) : null,
  );
}

/** @type {PageView} The first screen. */
export const OVERVIEW_VIEW = {
  reads: ({ app }) => app.state.isDemo ? { demo: DEMO_STATUS_PATH } : {},
  render: (input) => [
    input.app.state.isDemo && demoPanel(input),
    h(
      `div.columns.${input.overview.troubles.length > 0 ? "troubled" : "calm"}`,
      {},
      clusterPanel(input),
      attentionPanel(input),
    ),
    chartsPanel(input),
  ],
};
