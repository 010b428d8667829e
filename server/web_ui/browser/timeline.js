/**
 * Shows the phases of a change of primary, and how long each took.
 *
 * @module
 */
/** @import { HistoryRecordJson } from "./core/types.ts" */
import { h, tag } from "./core/dom.js";
import { durationText, nodeName, timeText } from "./core/format.js";

/**
 * The phases in order. In "compare", members stop streaming and report where their WAL ends. In "verify", the new primary
 * waits for its synchronous standbys to confirm a test commit.
 */
export const PHASES = /** @type {const} */ (["detect", "compare", "promote", "verify", "open"]);
export const PHASE_LABELS = {
  detect: "Detect",
  compare: "Compare",
  promote: "Promote",
  verify: "Verify",
  open: "Open",
};

const PHASE_DESCRIPTIONS = {
  detect: "failure or request",
  compare: "WAL positions",
  promote: "new primary",
  verify: "test commit",
  open: "accept clients",
};

const CHANGE_NAMES = {
  bootstrap: "Bootstrap",
  failover: "Failover",
  switchover: "Switchover",
  forced: "Forced failover",
  restart: "Restart",
};

/**
 * Returns a title such as "Failover from a to b". A node ID of 0 means that there is no such primary.
 *
 * @param {HistoryRecordJson} record
 */
export function changeTitle({ kind, from, to }) {
  const what = CHANGE_NAMES[kind];
  if (from === 0 || from === to) return `${what} on ${nodeName(to)}`;
  if (!to) return `${what} from ${nodeName(from)}`;
  return `${what} from ${nodeName(from)} to ${nodeName(to)}`;
}

/**
 * @param {number | null} ms The duration of a phase; null unless it has completed.
 * @param {boolean} isActive
 */
function phaseStatus(ms, isActive) {
  if (ms !== null) return { tone: "ok", label: durationText(ms) };
  return isActive ? { tone: "warning", label: "now" } : { tone: "ahead", label: "–" };
}

/**
 * Renders the phases of a change of primary on one time axis. It fills in as the change progresses.
 *
 * @param {HistoryRecordJson} record
 */
export function changeTimeline(record) {
  const active = PHASES.findIndex((phase) => record.phases_ms[phase] === null);
  const isOver = record.writable_at_ms !== null;
  // An unfinished phase takes no space on the axis, and neither does one that clock skew made negative.
  /** @param {number} count The number of phases to add up. */
  const endOf = (count) =>
    PHASES.slice(0, count).reduce((sum, phase) => sum + Math.max(0, record.phases_ms[phase] ?? 0), 0);
  const totalMs = Math.max(1, endOf(PHASES.length));
  const steps = PHASES.map((phase, index) => {
    const isActive = !isOver && index === active;
    const { tone, label } = phaseStatus(record.phases_ms[phase], isActive);
    return h(
      `li.${tone}`,
      { "aria-current": isActive && "step" },
      tag("span", PHASE_LABELS[phase], tag("span.quiet", `: ${PHASE_DESCRIPTIONS[phase]}`)),
      h("span.span", {
        style: { "--from": `${endOf(index) / totalMs}`, "--share": `${(endOf(index + 1) - endOf(index)) / totalMs}` },
      }),
      tag("small.number", label),
    );
  });
  return tag(
    "div.stack.change",
    tag(
      "div.row.spread",
      tag("h3", changeTitle(record), tag("span.quiet", ` · ${timeText(record.writes_stopped_at_ms)}`)),
      isOver && h("a", { href: `#/change/${record.epoch}` }, "Replay"),
    ),
    tag("ol.phases", steps),
  );
}
