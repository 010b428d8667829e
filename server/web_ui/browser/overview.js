/** @import { ChartSampleJson, Markup, OverviewJson, PageView, FindingJson } from "./types.ts" */
import {
  addNodeAction,
  maintenanceAction,
  pauseAction,
  reloadAction,
  replaceAction,
  restartAction,
  switchoverAction,
} from "./actions.js";
import { call, requestTo } from "./connection.js";
import { actionButton } from "./dialog.js";
import { commandBox, diskBar, factList, h, panel, quiet, tag } from "./dom.js";
import {
  ageText,
  asSentence,
  byId,
  capitalized,
  clockText,
  countText,
  nodeName,
  sizeText,
  spanText,
  timeText,
} from "./format.js";
import { changeStrip, clusterPicture, liveScene } from "./picture.js";
import { nodeNowMs, state, update } from "./state.js";

const MAX_SAMPLES = 720;
/** Samples come every five seconds. A line is broken where more than two are missing. */
export const MAX_SAMPLE_GAP_MS = 16_000;
/** A young cluster gets a shorter axis. */
const WINDOWS_MINUTES = [5, 15, 60];
const [WIDTH, HEIGHT] = [720, 100];

/** @type {[Exclude<keyof ChartSampleJson, "at_ms">, string, (value: number) => string, number][]} With the least top of the axis. */
const CHARTS = [
  ["writes", "Writes per second", countText, 16],
  ["commit_ms", "Commit latency", spanText, 4],
  ["lag_bytes", "Largest lag", sizeText, 65_536],
  ["sessions", "Sessions", countText, 8],
];

/**
 * @param {readonly ChartSampleJson[]} samples
 * @param {ChartSampleJson | null} sample
 */
export function withSample(samples, sample) {
  if (sample === null || sample.at_ms <= (samples.at(-1)?.at_ms ?? 0)) return samples;
  return [...samples.slice(1 - MAX_SAMPLES), sample];
}

/**
 * @param {readonly (readonly [x: number, y: number, atMs: number] | null)[]} points
 * @returns {[line: string, area: string]}
 */
function pathsOf(points) {
  /** @type {(readonly number[])[][]} */
  const runs = [];
  for (const [at, point] of points.entries()) {
    if (point === null) continue;
    const before = points[at - 1];
    if (!before || point[2] - before[2] > MAX_SAMPLE_GAP_MS) runs.push([]);
    runs.at(-1)?.push(point);
  }
  const lines = runs.map((run) => run.map(([x, y]) => `${x},${y}`).join(" "));
  return [
    lines.map((line) => `M${line}h0`).join(""),
    lines.map((line, at) => `M${line}V${HEIGHT}H${runs[at]?.[0]?.[0]}z`).join(""),
  ];
}

/**
 * @param {OverviewJson} overview
 * @param {readonly ChartSampleJson[]} samples
 * @param {number} spanMs
 * @param {typeof CHARTS[number]} chart
 */
function chartOf(overview, samples, spanMs, [field, title, format, least]) {
  const endMs = samples.at(-1)?.at_ms ?? 0;
  const peak = Math.max(0, ...samples.map((one) => one[field] ?? 0));
  // The scale is a power of two times its minimum, so that it seldom changes.
  const top = least * 2 ** Math.max(0, Math.ceil(Math.log2(peak / least)));
  /** @param {number} atMs */
  const xOf = (atMs) => Math.round(WIDTH * (1 - (endMs - atMs) / spanMs));
  const [line, area] = pathsOf(
    samples.map(({ at_ms: atMs, [field]: value }) =>
      value === null ? null : [xOf(atMs), Math.round(HEIGHT * (1 - value / top)), atMs]
    ),
  );
  const { pointedAtMs } = state;
  // The last sample is a few seconds old, and must not contradict the sentence on top.
  const isOutdated = pointedAtMs === null && overview.summary.level === "down";
  const shown = isOutdated ? null : samples.find(({ at_ms }) => at_ms >= (pointedAtMs ?? endMs))?.[field] ?? null;
  const changeMs = overview.change?.from ? overview.change.lost_at_ms : 0;
  /** @param {PointerEvent & { currentTarget: Element }} event */
  const onpointermove = ({ clientX, currentTarget }) => {
    const { right, width } = currentTarget.getBoundingClientRect();
    update({ pointedAtMs: endMs - spanMs * (right - clientX) / width });
  };
  return h(
    "figure",
    { "data-chart": field },
    tag("figcaption", title, tag("strong", shown === null ? "–" : format(shown))),
    h(
      "svg",
      {
        viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
        preserveAspectRatio: "none",
        "aria-hidden": "true",
        onpointermove,
        onpointerleave: () => update({ pointedAtMs: null }),
      },
      h("path.area", { d: area }),
      h("path.line", { d: line }),
      changeMs > endMs - spanMs && h("path.mark", { d: `M${Math.min(WIDTH, xOf(changeMs))},0V${HEIGHT}` }),
      pointedAtMs !== null && h("path.pointer", { d: `M${xOf(pointedAtMs)},0V${HEIGHT}` }),
    ),
    tag(
      "small.row.spread.axis",
      [1, 0.5, 0].map((share) => tag("span", endMs > 0 && clockText(endMs - share * spanMs))),
    ),
    tag("small", `peak ${format(peak)}`),
  );
}

/**
 * The last hour. A dashed line marks the last change of primary.
 *
 * @param {OverviewJson} overview
 */
function chartsPanel(overview) {
  const { samples, pointedAtMs } = state;
  const endMs = samples.at(-1)?.at_ms ?? 0;
  const ageMs = endMs - (samples[0]?.at_ms ?? 0);
  const minutes = WINDOWS_MINUTES.find((one) => ageMs <= one * 60_000) ?? 60;
  const spanMs = minutes * 60_000;
  const recent = samples.filter(({ at_ms }) => at_ms >= endMs - spanMs);
  return panel(
    minutes === 60 ? "The last hour" : `The last ${minutes} minutes`,
    tag("span.quiet", pointedAtMs === null ? "" : `at ${timeText(pointedAtMs)}`),
    tag("div.charts", CHARTS.map((chart) => chartOf(overview, recent, spanMs, chart))),
  );
}

/** The page may call only members, so it talks to `pgraft demo` through their key-value store. */

/**
 * The buttons that break the demo's cluster. They take one node at a time: without a majority the store could not pass
 * on the request to bring them back.
 *
 * @param {OverviewJson} overview
 */
function demoPanel({ cluster }) {
  const isWhole = cluster.service?.code === "writable";
  const isMissing = cluster.members.some(({ state }) => state === "stopped");
  /** @type {(selector: string, label: string, value: string, isOn: boolean) => ReturnType<typeof h>} */
  const button = (selector, label, value, isOn) =>
    h(selector, {
      type: "button",
      disabled: !isOn,
      // The node that takes the request may be killed before it answers.
      // deno-lint-ignore no-console
      onclick: () => call("PUT /v1/kv/:key*", { key: "demo/request", body: { value } }).catch(console.debug),
    }, label);
  return h(
    "section.panel.demo",
    { "aria-label": "Demo" },
    tag("p", tag("strong", "This is a demo. "), state.answers["GET /v1/kv/:key*"]?.value?.value ?? ""),
    tag(
      "div.row",
      button("button.primary", "Kill the primary", "kill", isWhole),
      button("button", "Freeze it", "freeze", isWhole),
      button("button", "Bring it back", "mend", isMissing && cluster.has_quorum),
    ),
  );
}

/** @param {OverviewJson} overview */
function isInContainers({ members }) {
  return members.every(({ runs }) => runs === "container" || runs === "kubernetes");
}

const URGENCIES = { problem: "Act now. Seen", warning: "Look soon. Seen", notice: "Seen" };

/**
 * Where a finding's command belongs.
 *
 * @param {OverviewJson} overview
 * @param {FindingJson} finding
 */
function placeOf(overview, { command, member_id: id }) {
  const member = byId(overview.cluster.members, id);
  if (/^(docker|kubectl)/.test(command)) return "where you manage the containers";
  if (command.startsWith("pgraft ctl")) return isInContainers(overview) ? "in any node's container" : "on any node";
  return member ? `on ${member.name} (${member.api.replace(/:\d+$/, "")})` : "on each missing node";
}

/**
 * The button that mends a finding, or the link to where it can be seen.
 *
 * @param {OverviewJson} overview
 * @param {FindingJson} finding
 * @returns {Markup}
 */
function helpFor(overview, { code, check, member_id: id, since_ms: sinceMs }) {
  const { cluster, change } = overview;
  const member = byId(cluster.members, id);
  /** @type {(href: string, text: string) => Markup} */
  const link = (href, text) => h("a.button", { href }, text);
  if (check === "backups") return link("#/backups", "Show the backups");
  if (code.startsWith("upgrade")) return link("#/upgrade", "Show the upgrade");
  switch (code) {
    case "silent":
      return member
        ? [actionButton(`Replace ${member.name}…`, replaceAction(member)), link(`#/node/${id}`, `Show ${member.name}`)]
        : null;
    case "paused":
      return actionButton("Resume…", pauseAction(false));
    case "restart":
      return actionButton("Restart…", restartAction(cluster, "--pending"));
    case "maintenance":
      return member ? actionButton("End it…", maintenanceAction(member)) : null;
    case "locks":
    case "connections":
      return link("#/activity", "Show the sessions");
    case "config":
      return link("#/history", "Go back to a version");
    case "failover":
      return link(change?.lost_at_ms === sinceMs ? `#/change/${change.epoch}` : "#/history", "See what happened");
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
  const severity = finding.is_work ? "notice" : finding.severity;
  const [time, age] = [timeText(sinceMs), ageText(nodeNowMs() - sinceMs)];
  const help = helpFor(overview, finding);
  // The pause of an upgrade stops writes, but needs nobody.
  const urgency = URGENCIES[code === "upgrade" ? "notice" : severity];
  return h(
    `li.finding.${severity}`,
    { key: `${code} ${id}`, "data-code": code },
    tag("h3", capitalized(title)),
    tag("small", code === "failover" ? `At ${time}, ${age} ago` : `${urgency} since ${time}, for ${age}`),
    tag("p", asSentence(text)),
    severity !== "notice" && [tag("small", `Run ${placeOf(overview, finding)}:`), commandBox(command)],
    help && tag("div.row", help),
  );
}

/** @param {OverviewJson} overview */
function attentionPanel(overview) {
  const { cluster } = overview;
  const { findings } = cluster;
  const { sync, primary, members } = cluster;
  const standbys = sync?.standbys.map(nodeName).join(sync.required === 1 ? " or " : ", ");
  const hasOnlyNotices = findings.every(({ severity }) => severity === "notice");
  return panel(
    hasOnlyNotices ? "Nothing needs you" : "What needs you",
    null,
    tag("ul.findings", findings.map((finding) => findingCard(overview, finding))),
    hasOnlyNotices && factList([
      ["Primary", primary && nodeName(primary.id)],
      [
        "Commits wait for",
        sync && (sync.required > 1 ? `${sync.required} of ${standbys}` : sync.required ? `${standbys}` : "no standby"),
      ],
      ["PostgreSQL", [...new Set(members.flatMap((one) => one.postgresql_version ?? []))].join(", ")],
      ["Members", countText(members.length)],
    ]),
    hasOnlyNotices && quiet("pgraft ctl doctor looks for what may cause trouble later."),
  );
}

/** @param {OverviewJson} overview */
function clusterPanel(overview) {
  const { cluster, change } = overview;
  return panel(
    "Cluster",
    [
      actionButton("Switch over…", switchoverAction(cluster)),
      actionButton("Restart…", restartAction(cluster)),
      actionButton("Reload…", reloadAction(cluster)),
      actionButton(cluster.paused ? "Resume…" : "Pause…", pauseAction(!cluster.paused)),
      !isInContainers(overview) && actionButton("Add a node…", addNodeAction(cluster)),
    ],
    clusterPicture(liveScene(overview), state.pictureRem),
    tag("small.legend", tag("span.writes", "writes, WAL"), tag("span.reads", "reads")),
    change?.from ? changeStrip(change) : null,
  );
}

/** @type {[string, string][]} */
const TERMS = [
  ["Primary", "The one PostgreSQL that takes writes. The standbys copy it, and one takes over if it fails."],
  ["Router", "The port on each node that leads clients to the primary, wherever that is."],
  ["WAL, lag", "PostgreSQL's log of changes, and how much of it a standby has yet to apply."],
  ["Raft leader", "The node that coordinates the cluster's decisions. It need not be the primary."],
  ["Witness", "A node that votes, and has no database."],
  ["Epoch, timeline", "How pgraft and PostgreSQL count the changes of primary."],
];

/** @param {OverviewJson} overview */
function databasePanels({ dsn, members }) {
  const bytes = state.answers["GET /v1/statistics"]?.value?.database_bytes;
  const disks = members.flatMap(({ id, disks }) =>
    disks.toSorted((a, b) => a.free_bytes - b.free_bytes).slice(0, 1).map((disk) => diskBar(nodeName(id), disk))
  );
  return tag(
    "div.columns",
    panel(
      "Connect",
      null,
      dsn
        ? [
          commandBox(dsn),
          quiet("It names every router, so it works while a node is down. pgraft ctl dsn prints other formats."),
        ]
        : quiet("No node has a router."),
      tag("details", tag("summary", "What the words on this page mean"), factList(TERMS)),
    ),
    panel("Disks", bytes ? tag("span.quiet", `The databases take ${sizeText(bytes)}`) : null, disks),
  );
}

/** With more findings than this, they take the whole width. */
const MAX_FINDINGS_BESIDE = 2;

/** @param {number} findingCount */
function layoutFor(findingCount) {
  if (findingCount > MAX_FINDINGS_BESIDE) return "stacked";
  return findingCount > 0 ? "troubled" : "healthy";
}

/** @type {PageView} The first screen. */
export const OVERVIEW_VIEW = {
  reads: ({ cluster }) => [
    ...state.isDemo ? [requestTo("GET /v1/kv/:key*", { key: "demo/status", stale: true })] : [],
    ...cluster.primary && cluster.service?.writable ? [requestTo("GET /v1/statistics")] : [],
  ],
  render: (overview) => [
    state.isDemo && demoPanel(overview),
    tag(
      `div.columns.${layoutFor(overview.cluster.findings.length)}`,
      clusterPanel(overview),
      attentionPanel(overview),
    ),
    chartsPanel(overview),
    databasePanels(overview),
  ],
};
