/** @import { ClusterJson, HistoryRecordJson, MemberJson, OverviewJson, PageView, SceneNode } from "./types.ts" */
import { requestTo } from "./connection.js";
import { h, panel, quiet, tag, whenRead } from "./dom.js";
import { ageText, asSentence, byId, capitalized, countText, nodeName, sizeText, spanText, timeText } from "./format.js";
import { state, update } from "./state.js";

/**
 * @param {OverviewJson} overview
 * @param {MemberJson} member
 */
export function stateText({ members }, { id, state, copy }) {
  if (!byId(members, id)?.answers) return "no answer";
  if (!copy?.total_bytes) return state;
  const percent = Math.min(100, Math.floor(100 * copy.done_bytes / copy.total_bytes));
  return `${state === "cloning" ? state : "catching up"} ${percent} %`;
}

/** @param {MemberJson} member */
export function copyText({ copy }) {
  if (!copy?.total_bytes) return "";
  return ` from ${copy.source}${copy.left_ms === null ? "" : `, ${ageText(copy.left_ms)} left`}`;
}

/**
 * Only the committed state names the primary, so there are never two.
 *
 * @param {ClusterJson} cluster
 * @param {MemberJson} member
 */
export function roleText({ primary, has_quorum: hasMajority }, { id, kind, role }) {
  if (kind === "witness") return "Witness";
  if (id === primary?.id) return "Primary";
  return role === "primary" && primary === null && hasMajority
    ? "Taking over"
    : role === "standby"
    ? "Standby"
    : "Member";
}

/**
 * @param {OverviewJson} overview
 * @param {MemberJson} member
 * @returns {SceneNode["router"]}
 */
function routerOf({ cluster, members }, { id }) {
  const { router, answers } = byId(members, id) ?? {};
  if (!router || !answers) return null;
  const primary = cluster.service?.writable ? cluster.primary : null;
  const { read_write: writers, read_only: readers, waiting } = router;
  const count = readers.reduce((sum, one) => sum + one.count, writers + waiting);
  /** @type {NonNullable<SceneNode["router"]>["flows"]} */
  const writes = primary ? [{ to: primary.id, kind: writers > 0 ? "writes" : "idle" }] : [];
  return {
    label: countText(count, "client"),
    isWaiting: primary === null || waiting > 0,
    flows: [
      ...writes,
      ...readers.filter(({ node }) => byId(members, node)?.answers)
        .map(({ node }) => /** @type {const} */ ({ to: node, kind: "reads" })),
    ],
  };
}

/**
 * The cluster as it is.
 *
 * @param {OverviewJson} overview
 * @returns {SceneNode[]}
 */
export function liveScene(overview) {
  const { cluster } = overview;
  /** @param {MemberJson} member */
  const areaOf = ({ id, zone }) => {
    const site = cluster.layout?.sites[1] && cluster.layout.sites.find(({ members }) => members.includes(id));
    return [site && `Site ${site.name}`, zone && `Zone ${zone}`].filter(Boolean).join(" · ");
  };
  return cluster.members.toSorted((a, b) => areaOf(a).localeCompare(areaOf(b))).map((member) => {
    const { id, name, state, upstream_id: from } = member;
    const own = cluster.findings.flatMap((one) => [one, ...one.consequences]).filter((one) =>
      one.member_id === id && one.severity !== "notice"
    );
    const isUp = state === "running" || state === "streaming";
    const sessions = byId(overview.members, id)?.sessions ?? null;
    const behind = (member.lag_bytes ?? 0) + (member.replay_lag_bytes ?? 0);
    const isOpen = id === cluster.primary?.id && cluster.service?.writable;
    return {
      id,
      name,
      area: areaOf(member),
      address: member.host ? `${member.host}:${member.port}` : member.api,
      role: roleText(cluster, member),
      state: member.maintenance ? "maintenance" : stateText(overview, member),
      note: [
        isUp && (own.length > 0 ? "▲ needs you" : sessions !== null && countText(sessions, "session")),
        ["leader", "learner"].includes(member.raft) && `Raft ${member.raft}`,
      ].filter(Boolean).join(" · "),
      tone: state === "stopped" || state === "failed"
        ? "down"
        : isOpen
        ? "primary"
        : !isUp || own.length > 0 || id === cluster.primary?.id
        ? "warning"
        : "ok",
      stream: from
        ? {
          from,
          label: `lag ${sizeText(behind).replace(" ", "\u00a0")}`,
          isLate: own.some(({ code }) => code === "lag" || code === "replay_lag"),
        }
        : null,
      router: routerOf(overview, member),
    };
  });
}

/**
 * @param {HistoryRecordJson} record
 * @param {number} step
 * @param {number} id
 * @returns {Pick<SceneNode, "role" | "state" | "tone">}
 */
function pastStateOf({ from, to, kind, sealed }, step, id) {
  if (step === 0 && id === from) return { role: "Primary", state: "running", tone: "primary" };
  if (step >= 3 && id === to) {
    return step === 5
      ? { role: "Primary", state: "open", tone: "primary" }
      : { role: "Taking over", state: step === 3 ? "promoting" : "committing", tone: "warning" };
  }
  const isSealed = sealed.some((one) => one.id === id);
  if (id === from && (step === 1 || !isSealed)) {
    return kind === "switchover"
      ? { role: "Old primary", state: "shut down", tone: "warning" }
      : { role: "Old primary", state: "lost", tone: "down" };
  }
  if (!isSealed) return { role: "Standby", state: "not waited for", tone: "warning" };
  if (step === 0 || step >= 4) return { role: "Standby", state: step === 0 ? "streaming" : "following", tone: "ok" };
  return { role: "Standby", state: step === 1 ? "no upstream" : "sealed", tone: "warning" };
}

/**
 * The cluster at one step of a recorded change of primary. It shows only the members that the record names.
 *
 * @param {HistoryRecordJson} record
 * @param {number} step 0 for the time before, then the five phases.
 * @returns {SceneNode[]}
 */
function pastScene(record, step) {
  const { from, to, sealed } = record;
  const ids = new Set([from, to, ...sealed.map(({ id }) => id)].filter(Boolean));
  const upstream = step === 0 ? from : step >= 4 ? to : 0;
  const primary = step === 4 ? 0 : upstream;
  return [...ids].sort((a, b) => a - b).map((id) => {
    const now = pastStateOf(record, step, id);
    const lsn = byId(sealed, id)?.lsn;
    return {
      ...now,
      id,
      name: nodeName(id),
      note: step >= 2 && lsn ? `WAL to ${lsn}` : "",
      stream: upstream && now.tone === "ok" ? { from: upstream, label: "WAL", isLate: false } : null,
      router: now.tone === "down" ? null : {
        label: primary ? "connects" : "holds",
        isWaiting: !primary,
        flows: primary ? [{ to: primary, kind: "writes" }] : [],
      },
    };
  });
}

/** All lengths are in rem. With less room for each node than this, the nodes are stacked vertically. */
const MIN_ROW_PITCH = 9;
/** In a narrower card the words take more lines. */
const WIDE_CARD = 10;
const LABEL_WIDTH = 5.6;
const CORNER = 0.7;
const AREA_GAP = 0.15;
const ARROW = 0.35;
/** The distance between the lines of two upstreams. */
const BUS_PITCH = 0.6;

/**
 * @typedef {object} Grid The nodes follow each other "along" it. Routers, nodes and streams lie "across" it.
 * @property {(along: number, across: number) => [number, number]} point
 * @property {number} pitch
 * @property {number} cardLength
 * @property {number} routerLength
 * @property {number} routerEnd
 * @property {number} cardStart
 * @property {number} cardEnd
 * @property {number} labelWidth
 * @property {number} bus Where the streams run along.
 */

/**
 * @param {number} count
 * @param {number} width
 * @param {number} buses
 * @returns {Grid}
 */
function gridFor(count, width, buses) {
  if (width / count >= MIN_ROW_PITCH) {
    const pitch = width / count;
    const cardLength = Math.min(14, pitch - 1);
    const cardEnd = cardLength < WIDE_CARD ? 14.6 : 12.6;
    const across = { routerEnd: 2.6, cardStart: 5.6, cardEnd, bus: cardEnd + 3, labelWidth: LABEL_WIDTH };
    return { point: (a, b) => [a, b], pitch, cardLength, routerLength: 6.5, ...across };
  }
  const bus = width - 0.2 - BUS_PITCH * (buses - 1);
  const side = Math.max(4.4, width / 4.5);
  const across = {
    routerEnd: 4,
    cardStart: side + 1,
    cardEnd: bus - side,
    bus,
    labelWidth: Math.min(LABEL_WIDTH, side - 1.1),
  };
  return { point: (a, b) => [b, a], pitch: 9, cardLength: 8.2, routerLength: 2.6, ...across };
}

/**
 * @param {Grid} grid
 * @param {[along: number, across: number]} corner
 * @param {[along: number, across: number]} size
 */
function boxStyle({ point }, corner, size) {
  const [left, top, width, height] = [...point(...corner), ...point(...size)].map((rem) => `${rem}rem`);
  return { left, top, width, height };
}

/**
 * @param {Grid} grid
 * @param {[command: string, ...points: [number, number][]][]} commands
 */
function pathOf({ point }, commands) {
  return commands.map(([command, ...points]) => command + points.map((one) => point(...one)).join(" ")).join("");
}

/**
 * From the upstream out to its bus, along that, and back in to the standby.
 *
 * @param {Grid} grid
 * @param {number} from
 * @param {number} to
 * @param {number} bus
 */
function streamPath(grid, from, to, bus) {
  const [turn, end] = [Math.sign(to - from) * CORNER, grid.cardEnd + 0.15];
  return pathOf(grid, [
    ["M", [from, grid.cardEnd]],
    ["L", [from, bus - CORNER]],
    ["Q", [from, bus], [from + turn, bus]],
    ["L", [to - turn, bus]],
    ["Q", [to, bus], [to, bus - CORNER]],
    ["L", [to, end]],
    ["M", [to - ARROW, end + ARROW]],
    ["L", [to, end], [to + ARROW, end + ARROW]],
  ]);
}

/**
 * @param {Grid} grid
 * @param {number} from
 * @param {number} to
 */
function flowPath(grid, from, to) {
  const middle = (grid.routerEnd + grid.cardStart) / 2;
  return pathOf(grid, [["M", [from, grid.routerEnd]], ["C", [from, middle + 0.4], [to, middle - 0.4], [
    to,
    grid.cardStart,
  ]]]);
}

/**
 * @param {Grid} grid
 * @param {readonly SceneNode[]} scene
 * @param {SceneNode} node
 * @param {number} at
 */
function nodeParts(grid, scene, node, at) {
  const { id, name, address = "", role, state, note, tone, router, stream } = node;
  const { cardLength, cardStart, cardEnd, routerLength, routerEnd, bus } = grid;
  const upstream = byId(scene, stream?.from)?.name;
  const [left, top] = grid.point(at, (cardEnd + bus) / 2 + 0.1);
  return h(
    "li",
    { key: id, "data-node": id },
    h(
      `a.node.${tone}`,
      {
        href: `#/node/${id}`,
        style: boxStyle(grid, [at - cardLength / 2, cardStart], [cardLength, cardEnd - cardStart]),
      },
      h("strong", { title: name }, name),
      tag("span.role", role, tag("span", ` · ${state}`)),
      h("small.address", { title: address }, address),
      tag("small", note),
    ),
    router &&
      h(
        `div.router.${router.isWaiting ? "warning" : "ok"}`,
        { style: boxStyle(grid, [at - routerLength / 2, 0], [routerLength, routerEnd]) },
        tag("small", "router"),
        router.label,
      ),
    stream &&
      h(
        `div.lag.${stream.isLate ? "warning" : "ok"}`,
        { style: { left: `${left}rem`, top: `${top}rem`, width: `${grid.labelWidth}rem` } },
        tag("span.unseen", `streams from ${upstream}, `),
        stream.label,
      ),
  );
}

/**
 * Draws the routers, the nodes and who streams from whom. A node keeps its place, whatever its role.
 *
 * @param {readonly SceneNode[]} scene
 * @param {number} width In rem.
 */
export function clusterPicture(scene, width) {
  const upstreams = [...new Set(scene.flatMap(({ stream }) => stream?.from ?? []))];
  const buses = Math.max(1, upstreams.length);
  const grid = gridFor(scene.length, width, buses);
  /** @param {number} id */
  const placeOf = (id) => (scene.findIndex((one) => one.id === id) + 0.5) * grid.pitch;
  /** @type {(from: number, to: number) => number} A standby's own stream comes in at its middle, so one leaves at its side. */
  const outletOf = (from, to) => {
    const isStandby = scene.some(({ id, stream }) => id === from && stream);
    const side = Math.sign(placeOf(to) - placeOf(from)) * (grid.cardLength / 2 - CORNER);
    return placeOf(from) + (isStandby ? side : 0);
  };
  const lines = scene.flatMap(({ id, stream, router }) => [
    ...(router?.flows ?? []).filter(({ to }) => placeOf(to) > 0).map(({ to, kind }) =>
      h(`path.${kind}`, {
        key: `${id} ${to} ${kind === "reads"}`,
        d: flowPath(grid, placeOf(id), placeOf(to) + (kind === "reads" ? 1.5 : 0)),
      })
    ),
    ...stream && placeOf(stream.from) > 0
      ? [h(`path.stream.${stream.isLate ? "warning" : "ok"}`, {
        key: `${stream.from} ${id}`,
        d: streamPath(
          grid,
          outletOf(stream.from, id),
          placeOf(id),
          grid.bus + BUS_PITCH * upstreams.indexOf(stream.from),
        ),
      })]
      : [],
  ]);
  const areas = [...new Set(scene.flatMap(({ area }) => area || []))].map((name) => {
    const first = scene.findIndex(({ area }) => area === name);
    const count = scene.filter(({ area }) => area === name).length;
    const style = boxStyle(grid, [first * grid.pitch + AREA_GAP, -2 * AREA_GAP], [
      count * grid.pitch - 2 * AREA_GAP,
      grid.bus + BUS_PITCH * buses,
    ]);
    return h("div.area", { key: name, style }, tag("small", name));
  });
  const [, height] = grid.point(scene.length * grid.pitch, grid.bus + BUS_PITCH * buses);
  return h(
    "div.picture",
    { style: { height: `${height}rem` } },
    h("div", {}, areas),
    h("svg", { viewBox: `0 0 ${width} ${height}`, "aria-hidden": "true" }, lines),
    h("ul", { "aria-label": "Nodes" }, scene.map((node) => nodeParts(grid, scene, node, placeOf(node.id)))),
  );
}

const PHASES = /** @type {const} */ (["detect", "seal", "promote", "barrier", "open"]);
const PHASE_WORDS = {
  detect: "the need is seen",
  seal: "WAL is compared",
  promote: "one takes over",
  barrier: "a test commit",
  open: "clients connect",
};
/** The steps of a replay: the time before, and the phases. */
export const REPLAY_STEPS = PHASES.length + 1;

/** @param {HistoryRecordJson} record */
export function changeTitle({ kind, from, to }) {
  const what = kind === "forced" ? "Forced failover" : capitalized(kind);
  if (from === 0 || from === to) return `${what} on ${nodeName(to)}`;
  return `${what} from ${nodeName(from)}${to ? ` to ${nodeName(to)}` : ""}`;
}

/**
 * What each step did, and why.
 *
 * @param {HistoryRecordJson} record
 */
function reasonsOf(record) {
  const { from, to, detail, why, sealed, timeline, gave_up: rules, given_up: discarded } = record;
  const ends = sealed.map(({ id, lsn }) => `${nodeName(id)} at ${lsn ?? "no position"}`).join(", ");
  const tails = discarded.filter(({ commits }) => commits !== 0).map(({ id, bytes, commits }) => {
    const size = bytes === null ? "WAL" : sizeText(bytes);
    const withCommits = commits === null ? "" : ` with ${countText(commits, "commit")}`;
    return ` To follow, ${nodeName(id)} discarded ${size}${withCommits} that the new primary lacks.`;
  });
  const risk = rules.length > 0
    ? `These sync rules are given up, so commits may be lost: ${rules.join("; ")}.`
    : record.possible_loss
    ? `Commits may be lost, because ${record.possible_loss}.`
    : "The leader waits for as many as the sync rules need.";
  return [
    from ? `${nodeName(from)} is the primary.` : "There is no primary yet.",
    asSentence(detail),
    `The members stop streaming, and say where their WAL ends${ends && `: ${ends}`}. ${risk}`,
    to
      ? `${nodeName(to)} is promoted on timeline ${timeline}. ${asSentence(capitalized(why))}`
      : "No winner is chosen.",
    "It commits once and waits as the sync rule says, so that no client reads what a further failure could take back.",
    `The routers connect their clients to it.${tails.join("")}`,
  ];
}

/**
 * The phases of a change of primary on one time axis. It fills while the change happens.
 *
 * @param {HistoryRecordJson} record
 */
export function changeStrip(record) {
  const active = PHASES.findIndex((phase) => record.phases_ms[phase] === null);
  const isOver = record.opened_at_ms !== null;
  /** @param {number} count */
  const endOf = (count) =>
    PHASES.slice(0, count).reduce((sum, one) => sum + Math.max(0, record.phases_ms[one] ?? 0), 0);
  const totalMs = Math.max(1, endOf(PHASES.length));
  const steps = PHASES.map((phase, at) => {
    const ms = record.phases_ms[phase];
    const isActive = !isOver && at === active;
    return h(
      `li.${ms !== null ? "ok" : isActive ? "warning" : "ahead"}`,
      { "aria-current": isActive && "step" },
      tag("span", capitalized(phase), tag("span.quiet", `: ${PHASE_WORDS[phase]}`)),
      h("span.span", {
        style: { "--from": `${endOf(at) / totalMs}`, "--share": `${(endOf(at + 1) - endOf(at)) / totalMs}` },
      }),
      tag("small.number", ms !== null ? spanText(ms) : isActive ? "now" : "–"),
    );
  });
  return tag(
    "div.stack.change",
    tag(
      "div.row.spread",
      tag("h3", changeTitle(record), tag("span.quiet", ` · ${timeText(record.lost_at_ms)}`)),
      isOver && h("a", { href: `#/change/${record.epoch}` }, "Replay"),
    ),
    tag("ol.phases", steps),
  );
}

/** @param {HistoryRecordJson} record */
function replayOf(record) {
  const { replay: { isPlaying }, pictureRem } = state;
  const times = [null, ...PHASES.map((phase) => record.phases_ms[phase])];
  // A change that was given up for another has no later steps.
  const last = record.opened_at_ms === null ? record.to ? 3 : 2 : REPLAY_STEPS - 1;
  const step = Math.min(state.replay.step, last);
  const longestMs = Math.max(1, ...times.map((ms) => ms ?? 0));
  const steps = reasonsOf(record).slice(0, last + 1).map((reason, at) => {
    const ms = times[at] ?? null;
    return h(
      "li",
      { "aria-current": at === step && "step" },
      h(
        "button.plain",
        { type: "button", onclick: () => update({ replay: { step: at, isPlaying: false } }) },
        capitalized(PHASES[at - 1] ?? "before"),
      ),
      h("span.bar", { style: { "--share": `${Math.max(0, ms ?? 0) / longestMs}` } }),
      tag("span.number", ms === null ? "" : spanText(ms)),
      tag("p", reason),
    );
  });
  const toggle = () => update({ replay: { step: step === last ? 0 : step, isPlaying: !isPlaying } });
  const gap = record.gap_ms === null ? "" : ` Writes paused for about ${spanText(record.gap_ms)}.`;
  return tag(
    "div.columns.even",
    panel(
      `Replay: ${changeTitle(record)}`,
      h("button", { type: "button", onclick: toggle }, isPlaying ? "Pause" : "Play"),
      quiet(`At ${timeText(record.lost_at_ms)}.${gap}`),
      clusterPicture(pastScene(record, step), pictureRem),
    ),
    panel("Steps", null, tag("ol.steps", steps)),
  );
}

/** @type {PageView} A change of primary, played slowly from its record. */
export const REPLAY_VIEW = {
  reads: () => [requestTo("GET /v1/failover/history")],
  render: () =>
    whenRead("GET /v1/failover/history", ({ history }) => {
      const record = history.find(({ epoch }) => `${epoch}` === state.route[1]);
      return record ? replayOf(record) : quiet("This change of primary is not among the last 100.");
    }),
};
