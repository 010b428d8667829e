/** @import { ClusterJson, HistoryRecordJson, PageView, ViewInput } from "./types.ts" */
import { h } from "./dom.js";
import {
  asSentence,
  capitalized,
  countText,
  nodeName,
  sizeText,
  spanText,
  timeText,
} from "./format.js";
import { panel, quiet, whenRead } from "./parts.js";
import { clusterPicture } from "./picture.js";
import { pastScene } from "./scene.js";

const PHASES =
  /** @type {const} */ (["detect", "seal", "promote", "barrier", "open"]);
/** The steps of a replay: the time before, and the phases. */
export const REPLAY_STEPS = PHASES.length + 1;

/**
 * @param {ClusterJson} cluster
 * @param {HistoryRecordJson} record
 */
export function changeTitle(cluster, { kind, from, to }) {
  const what = kind === "forced" ? "Forced failover" : capitalized(kind);
  if (from === 0 || from === to) return `${what} on ${nodeName(cluster, to)}`;
  return `${what} from ${nodeName(cluster, from)}${
    to ? ` to ${nodeName(cluster, to)}` : ""
  }`;
}

/**
 * What each step did, and why.
 *
 * @param {ClusterJson} cluster
 * @param {HistoryRecordJson} record
 */
function reasonsOf(cluster, record) {
  const {
    from,
    to,
    detail,
    why,
    sealed,
    timeline,
    gave_up: rules,
    given_up: discarded,
  } = record;
  /** @param {number} id */
  const name = (id) => nodeName(cluster, id);
  const ends = sealed.map(({ id, lsn }) =>
    `${name(id)} at ${lsn ?? "no position"}`
  ).join(", ");
  const tails = discarded.filter(({ commits }) => commits !== 0).map((
    { id, bytes, commits },
  ) =>
    ` To follow, ${name(id)} discarded ${
      bytes === null ? "WAL" : sizeText(bytes)
    }${
      commits === null ? "" : ` with ${countText(commits, "commit")}`
    } that the new primary lacks.`
  );
  return [
    from ? `${name(from)} is the primary.` : "There is no primary yet.",
    asSentence(detail),
    `The members stop streaming, and say where their WAL ends${
      ends && `: ${ends}`
    }. ${
      rules.length > 0
        ? `These sync rules are given up, so commits may be lost: ${
          rules.join("; ")
        }.`
        : record.possible_loss
        ? `Commits may be lost, because ${record.possible_loss}.`
        : "The leader waits for as many as the sync rules need."
    }`,
    to
      ? `${name(to)} is promoted on timeline ${timeline}. ${
        asSentence(capitalized(why))
      }`
      : "No winner is chosen.",
    "It commits once and waits as the sync rule says, so that no client reads what a further failure could take back.",
    `The routers connect their clients to it.${tails.join("")}`,
  ];
}

/**
 * The phases of a change of primary side by side. It fills while the change happens.
 *
 * @param {ViewInput} input
 * @param {HistoryRecordJson} record
 */
export function changeStrip({ overview: { cluster }, nowMs }, record) {
  const active = PHASES.findIndex((phase) => record.phases_ms[phase] === null);
  const isOver = record.opened_at_ms !== null;
  const steps = PHASES.map((phase, at) => {
    const ms = record.phases_ms[phase];
    const isActive = !isOver && at === active;
    return h(
      `li.${ms !== null ? "ok" : isActive ? "warning" : "ahead"}`,
      { "aria-current": isActive && "step" },
      capitalized(phase),
      h("small", {}, ms !== null ? spanText(ms) : isActive ? "now" : "–"),
    );
  });
  return h(
    "div.stack.change",
    {},
    h(
      "div.row.spread",
      {},
      h(
        "h3",
        {},
        changeTitle(cluster, record),
        h("span.quiet", {}, ` · ${timeText(record.lost_at_ms, nowMs)}`),
      ),
      isOver && h("a", { href: `#/change/${record.epoch}` }, "Replay"),
    ),
    h("ol.phases", {}, steps),
  );
}

/**
 * @param {ViewInput} input
 * @param {HistoryRecordJson} record
 */
function replayOf({ app, overview: { cluster }, nowMs }, record) {
  const { replay: { isPlaying }, pictureRem } = app.state;
  const times = [null, ...PHASES.map((phase) => record.phases_ms[phase])];
  // A change that was given up for another has no later steps.
  const last = record.opened_at_ms === null
    ? record.to ? 3 : 2
    : REPLAY_STEPS - 1;
  const step = Math.min(app.state.replay.step, last);
  const longestMs = Math.max(1, ...times.map((ms) => ms ?? 0));
  const steps = reasonsOf(cluster, record).slice(0, last + 1).map(
    (reason, at) => {
      const ms = times[at] ?? null;
      return h(
        "li",
        { "aria-current": at === step && "step" },
        h(
          "button.plain",
          {
            type: "button",
            onclick: () =>
              app.update({ replay: { step: at, isPlaying: false } }),
          },
          capitalized(PHASES[at - 1] ?? "before"),
        ),
        h("span.bar", {
          style: { "--share": `${Math.max(0, ms ?? 0) / longestMs}` },
        }),
        h("span.number", {}, ms === null ? "" : spanText(ms)),
        h("p", {}, reason),
      );
    },
  );
  const toggle = () =>
    app.update({
      replay: { step: step === last ? 0 : step, isPlaying: !isPlaying },
    });
  const gap = record.gap_ms === null
    ? ""
    : ` Writes paused for at most ${spanText(record.gap_ms)}.`;
  return h(
    "div.columns.even",
    {},
    panel(
      `Replay: ${changeTitle(cluster, record)}`,
      h(
        "button",
        { type: "button", onclick: toggle },
        isPlaying ? "Pause" : "Play",
      ),
      quiet(
        `At ${
          timeText(record.lost_at_ms, nowMs)
        }, for epoch ${record.epoch}.${gap}`,
      ),
      clusterPicture(pastScene(cluster, record, step), pictureRem),
    ),
    panel("Steps", null, h("ol.steps", {}, steps)),
  );
}

/** @type {PageView} A change of primary, played slowly from its record. */
export const REPLAY_VIEW = {
  reads: () => ({ history: "/v1/failover/history" }),
  render: (input) =>
    whenRead(input.app.state.answers.history, ({ history }) => {
      const record = history.find(({ epoch }) =>
        `${epoch}` === input.app.state.route[1]
      );
      return record
        ? replayOf(input, record)
        : quiet("This change of primary is not among the last 100.");
    }),
};
