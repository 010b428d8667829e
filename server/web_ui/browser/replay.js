/**
 * The view at `#/change/EPOCH`, which replays a change of primary step by step from its history record.
 *
 * In a record, `from` and `to` are the old and the new primary, or 0 for none.
 *
 * @module
 */
/** @import { HistoryRecordJson, PageView, SceneNode } from "./core/types.ts" */
import { requestTo } from "./core/api.js";
import { panel, quiet, withResponse } from "./core/components.js";
import { h, tag } from "./core/dom.js";
import { asSentence, byId, countText, durationText, nodeName, sizeText, timeText } from "./core/format.js";
import { state, update } from "./core/state.js";
import { clusterDiagram } from "./diagram.js";
import { changeTitle, PHASE_LABELS, PHASES } from "./timeline.js";

/** The steps of a replay: the time before the change, and then one for each phase. */
const STEP = { before: 0, detect: 1, compare: 2, promote: 3, verify: 4, open: 5 };
export const REPLAY_STEPS = PHASES.length + 1;

/**
 * Returns how a node is shown at one step.
 *
 * @param {HistoryRecordJson} record
 * @param {number} step
 * @param {number} id
 * @returns {Pick<SceneNode, "role" | "state" | "tone">}
 */
function pastStateOf({ from, to, kind, wal_positions: sealed }, step, id) {
  // The order matters, because one node may be both the old and the new primary. Before its promotion, the new
  // primary falls through to the later cases.
  if (id === from && step === STEP.before) return { role: "Primary", state: "running", tone: "primary" };
  if (id === to) {
    if (step === STEP.promote) return { role: "New primary", state: "promoting", tone: "warning" };
    if (step === STEP.verify) return { role: "New primary", state: "committing", tone: "warning" };
    if (step === STEP.open) return { role: "Primary", state: "running", tone: "primary" };
  }

  // An old primary that reported its WAL position is shown as a standby from that step on.
  const isSealed = sealed.some((member) => member.id === id);
  if (id === from && (step === STEP.detect || !isSealed)) {
    return kind === "switchover"
      ? { role: "Old primary", state: "shut down", tone: "warning" }
      : { role: "Old primary", state: "unavailable", tone: "down" };
  }

  if (!isSealed) return { role: "Standby", state: "not required", tone: "warning" };
  if (step === STEP.before) return { role: "Standby", state: "streaming", tone: "ok" };
  if (step === STEP.detect) return { role: "Standby", state: "no upstream", tone: "warning" };
  if (step < STEP.verify) return { role: "Standby", state: "replication stopped", tone: "warning" };
  return { role: "Standby", state: "streaming", tone: "ok" };
}

/**
 * Returns the cluster at one step. It includes only the members that the record names.
 *
 * @param {HistoryRecordJson} record
 * @param {number} step
 * @returns {SceneNode[]}
 */
function pastScene(record, step) {
  const { from, to, wal_positions } = record;
  const ids = new Set([from, to, ...wal_positions.map(({ id }) => id)].filter(Boolean));

  // Standbys follow the new primary from the test commit on, but clients connect only after it. 0 means no node.
  let upstream = 0;
  if (step === STEP.before) upstream = from;
  if (step >= STEP.verify) upstream = to;
  const primary = step === STEP.verify ? 0 : upstream;
  /** @type {SceneNode["router"]} */
  const router = primary
    ? { label: "routing", isWaiting: false, flows: [{ to: primary, kind: "writes" }] }
    : { label: "waiting", isWaiting: true, flows: [] };

  return [...ids].sort((a, b) => a - b).map((id) => {
    const shown = pastStateOf(record, step, id);
    const lsn = byId(wal_positions, id)?.lsn;
    return {
      ...shown,
      id,
      name: nodeName(id),
      note: step >= STEP.compare && lsn ? `WAL to ${lsn}` : "",
      stream: upstream && shown.tone === "ok" ? { from: upstream, label: "WAL", isLate: false } : null,
      router: shown.tone === "down" ? null : router,
    };
  });
}

/**
 * Says whether commits were at risk. A forced failover may abandon sync rules, which name the standbys that had to
 * confirm each commit.
 *
 * @param {HistoryRecordJson} record
 */
function dataLossText(record) {
  const rules = record.overridden_sync_rules;
  const reason = record.possible_loss;
  if (rules.length > 0) {
    return `These synchronous replication requirements are overridden, so commits may be lost: ${rules.join("; ")}.`;
  }
  if (reason) return `Commits may be lost, because ${reason}.`;
  return "The Raft leader waits for as many nodes as synchronous replication requires.";
}

/**
 * Returns an explanation for each step, in order.
 *
 * @param {HistoryRecordJson} record
 */
function stepExplanations(record) {
  const { from, to, detail, selection_reason, wal_positions, timeline } = record;
  const discarded = record.discarded_wal;
  const ends = wal_positions.map(({ id, lsn }) => `${nodeName(id)} at ${lsn ?? "an unknown position"}`).join(", ");
  const tails = discarded.filter(({ commits }) => commits !== 0).map(({ id, bytes, commits }) => {
    const size = bytes === null ? "WAL" : sizeText(bytes);
    const withCommits = commits === null ? "" : ` with ${countText(commits, "commit")}`;
    return ` To rejoin, ${nodeName(id)} discarded ${size}${withCommits} that the new primary does not have.`;
  });
  const risk = dataLossText(record);
  return [
    from ? `${nodeName(from)} is the primary.` : "There is no primary yet.",
    asSentence(detail),
    `The nodes stop streaming and report their WAL positions${ends && `: ${ends}`}. ${risk}`,
    to
      ? `${nodeName(to)} is promoted on timeline ${timeline}. ${asSentence(selection_reason)}`
      : "No new primary was selected.",
    "The new primary waits for any synchronous standbys to confirm a test commit, so that clients never read data that another failover could lose.",
    `The routers connect clients to the new primary.${tails.join("")}`,
  ];
}

/**
 * Returns the last step that a change reached. Another change may have superseded it before it completed.
 *
 * @param {HistoryRecordJson} record
 */
function lastStepOf({ writable_at_ms: openedAtMs, to }) {
  if (openedAtMs !== null) return STEP.open;
  return to ? STEP.promote : STEP.compare;
}

/**
 * Renders the diagram at the current step, next to the list of steps and their durations.
 *
 * @param {HistoryRecordJson} record
 */
function replayOf(record) {
  const { diagramRem } = state;
  const { isPlaying } = state.replay;
  const times = [null, ...PHASES.map((phase) => record.phases_ms[phase])];
  const last = lastStepOf(record);
  const step = Math.min(state.replay.step, last);
  const longestMs = Math.max(1, ...times.map((ms) => ms ?? 0));
  const steps = stepExplanations(record).slice(0, last + 1).map((reason, index) => {
    const ms = times[index] ?? null;
    return h(
      "li",
      { "aria-current": index === step && "step" },
      h(
        "button.plain",
        { type: "button", onclick: () => update({ replay: { step: index, isPlaying: false } }) },
        PHASES.map((phase) => PHASE_LABELS[phase])[index - 1] ?? "Before",
      ),
      h("span.bar", { style: { "--share": `${Math.max(0, ms ?? 0) / longestMs}` } }),
      tag("span.number", ms === null ? "" : durationText(ms)),
      tag("p", reason),
    );
  });

  const toggle = () => update({ replay: { step: step === last ? 0 : step, isPlaying: !isPlaying } });
  const downtime = record.downtime_ms === null ? "" : ` Writes paused for about ${durationText(record.downtime_ms)}.`;
  return tag(
    "div.columns.even",
    panel(
      `Replay: ${changeTitle(record)}`,
      h("button", { type: "button", onclick: toggle }, isPlaying ? "Pause" : "Play"),
      quiet(`At ${timeText(record.writes_stopped_at_ms)}.${downtime}`),
      clusterDiagram(pastScene(record, step), diagramRem),
    ),
    panel("Steps", null, tag("ol.steps", steps)),
  );
}

/** @type {PageView} */
export const REPLAY_VIEW = {
  reads: () => [requestTo("GET /v1/failover/history")],
  render: () =>
    withResponse("GET /v1/failover/history", ({ history }) => {
      const record = history.find(({ epoch }) => `${epoch}` === state.route[1]);
      return record ? replayOf(record) : quiet("Primary change not found. The history contains only the last 100.");
    }),
};
