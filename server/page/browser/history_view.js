/** @import { PageView, ViewInput } from "./types.ts" */
import { changeTitle } from "./change.js";
import { rollbackAction } from "./data_actions.js";
import { actionButton } from "./dialog.js";
import { h } from "./dom.js";
import { spanText, timeText } from "./format.js";
import {
  dataTable,
  differenceText,
  missingMembers,
  panel,
  quiet,
  tokenMay,
  whenRead,
} from "./parts.js";

/** @param {ViewInput} input */
function changesOf({ app, overview: { cluster }, nowMs }) {
  return whenRead(app.state.answers.history, ({ history }) =>
    dataTable(
      ["When", "What", "Why", "Pause of writes"],
      history.map((record) => [
        timeText(record.lost_at_ms, nowMs),
        record.from
          ? h(
            "a",
            { href: `#/change/${record.epoch}` },
            changeTitle(cluster, record),
          )
          : changeTitle(cluster, record),
        [
          record.detail,
          record.possible_loss
            ? h(
              "p.flag",
              {},
              `Commits may have been lost, because ${record.possible_loss}.`,
            )
            : null,
        ],
        record.gap_ms === null ? "–" : `≤ ${spanText(record.gap_ms)}`,
      ]),
      "There is no database yet.",
    ));
}

/** @param {ViewInput} input */
function versionsOf(input) {
  return whenRead(input.app.state.answers.versions, ({ versions }) =>
    dataTable(
      ["When", "Who and why", "Differences", "Version"],
      versions.map(({ version, at_ms: atMs, author, comment, changes }, at) => [
        timeText(atMs, input.nowMs),
        [author, comment && quiet(comment)],
        changes
          ? h("pre", {}, changes.map(differenceText).join("\n"))
          : "The version before it is gone.",
        at === 0
          ? `${version}, in force`
          : actionButton(input, `Back to ${version}…`, rollbackAction(version)),
      ]),
      "There is no database yet.",
    ));
}

/** @param {ViewInput} input */
function callsOf({ app, overview, nowMs }) {
  if (!tokenMay(overview, "administer")) {
    return quiet("Only administrators see this.");
  }
  return whenRead(app.state.answers.audit, ({ calls, missing }) => [
    dataTable(
      ["When", "Who", "What", "Outcome"],
      calls.map((one) => [
        timeText(one.at_ms, nowMs),
        [one.caller, quiet(`from ${one.from}, on ${one.member}`)],
        h("pre", {}, `${one.call} ${one.request === "{}" ? "" : one.request}`),
        one.outcome,
      ]),
      "No node remembers a change.",
    ),
    missingMembers(missing),
    quiet(
      "A node remembers the calls since its start. Older ones are in its log.",
    ),
  ]);
}

/** @type {PageView} Changes of primary and of the configuration, and who did what. */
export const HISTORY_VIEW = {
  reads: ({ overview }) => ({
    history: "/v1/failover/history",
    versions: "/v1/config/history",
    ...tokenMay(overview, "administer") && { audit: "/v1/audit?limit=100" },
  }),
  render: (input) => [
    panel("Changes of primary", null, changesOf(input)),
    panel("Configuration", null, versionsOf(input)),
    panel("Who did what", null, callsOf(input)),
  ],
};
