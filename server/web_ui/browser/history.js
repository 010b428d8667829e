/**
 * The history view: changes of primary, versions of the configuration, and the audit log.
 *
 * @module
 */
/** @import { PageView, ResponseFrom } from "./core/types.ts" */
import { requestTo } from "./core/api.js";
import {
  dataTable,
  differenceText,
  hasPermission,
  missingMembers,
  panel,
  quiet,
  warningText,
  withResponse,
} from "./core/components.js";
import { actionButton } from "./core/dialog.js";
import { h, tag } from "./core/dom.js";
import { durationText, timeText } from "./core/format.js";
import { rollbackAction } from "./settings.js";
import { changeTitle } from "./timeline.js";

const AUDIT_ENTRIES = 100;

/**
 * Lists the changes of primary. Those that replaced an earlier primary link to their replay.
 *
 * @param {ResponseFrom<"GET /v1/failover/history">} response
 */
function primaryChangesTable({ history }) {
  const rows = history.map((record) => [
    timeText(record.writes_stopped_at_ms),
    record.from ? h("a", { href: `#/change/${record.epoch}` }, changeTitle(record)) : changeTitle(record),
    [
      record.detail,
      record.possible_loss ? warningText(`Commits may have been lost, because ${record.possible_loss}.`) : null,
    ],
    record.downtime_ms === null ? "–" : durationText(record.downtime_ms),
  ]);
  return dataTable(["Time", "Event", "Reason", "Downtime"], rows, "The database is not initialized yet.");
}

/** @param {ResponseFrom<"GET /v1/config/history">} response The newest version is first. */
function configVersionsTable({ versions }) {
  const rows = versions.map(({ version, at_ms, author, comment, changes }, index) => [
    timeText(at_ms),
    [author, comment && quiet(comment)],
    changes ? tag("pre", changes.map(differenceText).join("\n")) : "The previous version is no longer available.",
    index === 0 ? `${version} (current)` : actionButton(`Roll back to ${version}…`, rollbackAction(version)),
  ]);
  return dataTable(["Time", "Author and comment", "Changes", "Version"], rows, "The database is not initialized yet.");
}

/** @param {ResponseFrom<"GET /v1/audit">["calls"][number]} entry */
function auditRow(entry) {
  return [
    timeText(entry.at_ms),
    [entry.caller, quiet(`from ${entry.from}`)],
    [entry.call, entry.request && quiet(entry.request)],
    entry.outcome,
    entry.node,
  ];
}

function auditTable() {
  if (!hasPermission("administer")) return quiet("Requires the administer permission.");
  return withResponse("GET /v1/audit", ({ calls, missing }) => [
    dataTable(
      ["Time", "Caller", "Request", "Result", "Node"],
      calls.map(auditRow),
      "No audit log entries.",
    ),
    missingMembers(missing),
  ]);
}

/** @type {PageView} */
export const HISTORY_VIEW = {
  reads() {
    const requests = [requestTo("GET /v1/failover/history"), requestTo("GET /v1/config/history")];
    if (hasPermission("administer")) requests.push(requestTo("GET /v1/audit", { limit: AUDIT_ENTRIES }));
    return requests;
  },
  render: () => [
    panel("Primary changes", null, withResponse("GET /v1/failover/history", primaryChangesTable)),
    panel("Configuration", null, withResponse("GET /v1/config/history", configVersionsTable)),
    panel("Audit log", null, auditTable()),
  ],
};
