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
import { durationText, nodeName, timeText } from "./core/format.js";
import { changeTitle } from "./replay.js";
import { rollbackAction } from "./settings.js";

const AUDIT_ENTRIES = 100;

/** @param {ResponseFrom<"GET /v1/failover/history">} response */
function primaryChangesTable({ history }) {
  const rows = history.map((record) => [
    timeText(record.lost_at_ms),
    record.from ? h("a", { href: `#/change/${record.epoch}` }, changeTitle(record)) : changeTitle(record),
    [
      record.detail,
      record.possible_loss ? warningText(`Commits may have been lost, because ${record.possible_loss}.`) : null,
    ],
    record.gap_ms === null ? "–" : durationText(record.gap_ms),
  ]);
  return dataTable(["When", "What", "Why", "Pause of writes"], rows, "There is no database yet.");
}

/** @param {ResponseFrom<"GET /v1/config/history">} response The newest version is first. */
function configVersionsTable({ versions }) {
  const rows = versions.map(({ version, at_ms: atMs, author, comment, changes }, index) => [
    timeText(atMs),
    [author, comment && quiet(comment)],
    changes ? tag("pre", changes.map(differenceText).join("\n")) : "The version before it is gone.",
    index === 0 ? `${version}, in force` : actionButton(`Back to ${version}…`, rollbackAction(version)),
  ]);
  return dataTable(["When", "Who and why", "Differences", "Version"], rows, "There is no database yet.");
}

/** @type {Record<string, string>} Descriptions by method and path. `@` stands for the node or token in the path. */
const CALL_DESCRIPTIONS = {
  "POST switchover": "switch over",
  "POST failover": "fail over",
  "POST pause": "pause failover",
  "POST resume": "resume failover",
  "POST config": "change the configuration",
  "POST config/rollback": "go back to an earlier configuration",
  "POST schedule": "run a job",
  "POST upgrade": "upgrade PostgreSQL",
  "POST backup-job": "run a backup job",
  "POST nodes/@/restart": "restart @",
  "POST nodes/@/reload": "reload @",
  "POST nodes/@/stop": "stop @",
  "POST nodes/@/reinit": "copy the database anew to @",
  "POST nodes/@/cancel": "cancel a statement on @",
  "POST nodes/@/terminate": "end a session on @",
  "PUT nodes/@/maintenance": "switch the maintenance of @",
  "DELETE nodes/@": "remove @",
  "POST join-tokens": "make a join token",
  "POST tokens": "make a token",
  "DELETE tokens/@": "revoke the token @",
  "POST page/links": "make a link to this page",
  "POST page/session": "sign in",
  "POST users": "create a user",
  "POST users/password": "set a password",
  "POST databases": "create a database",
};

/**
 * Describes an audited call: "POST /v1/nodes/3/restart" becomes "restart node3".
 *
 * @param {string} methodAndPath
 */
function describeCall(methodAndPath) {
  const subject = /\/(?:nodes|tokens)\/([^/]+)/.exec(methodAndPath)?.[1] ?? "";
  let key = methodAndPath.replace("/v1/", "");
  if (subject) key = key.replace(`/${subject}`, "/@");
  const description = CALL_DESCRIPTIONS[key] ?? `call ${methodAndPath}`;
  const name = Number(subject) ? nodeName(Number(subject)) : subject;
  // With a function, a `$` in the name has no special meaning.
  return description.replace("@", () => name);
}

/** Matches the arguments that are unset or of no interest to a reader. */
const OMITTED_ARGUMENTS = /\S+=(null|false|\(\))|\b(expected_version|author|comment|verifier|start)\b\S*/g;

/**
 * Describes a call's arguments, which the audit log stores only as `key=value` text: "target=2 role=null" becomes "to
 * node2".
 *
 * @param {string} request
 */
function describeArguments(request) {
  const pairs = request.replaceAll(OMITTED_ARGUMENTS, "").match(/\S+/g) ?? [];
  return pairs.join(", ")
    .replaceAll(/\b(target|from)=(\d+)/g, (_, key, id) => `${key === "from" ? key : "to"} ${nodeName(Number(id))}`)
    .replaceAll("=", " ")
    .replaceAll(/[()]/g, "");
}

/**
 * Names a caller. A session's token is shown without its random suffix.
 *
 * @param {string} caller
 */
function describeCaller(caller) {
  if (caller === "local operator") return "An operator on the node";
  return caller.replace(/^token (.+?)(-[\da-f]{8})?$/, "$1");
}

/** @param {ResponseFrom<"GET /v1/audit">["calls"][number]} entry */
export function auditEntryText(entry) {
  const details = describeArguments(entry.request);
  const suffix = details ? ` (${details})` : "";
  const failure = entry.outcome === "done" ? "" : ` The answer was: ${entry.outcome.replaceAll("_", " ")}.`;
  return `${describeCaller(entry.caller)} asked to ${describeCall(entry.call)}${suffix}.${failure}`;
}

function auditTable() {
  if (!hasPermission("administer")) return quiet("Only administrators see this.");
  return withResponse("GET /v1/audit", ({ calls, missing }) => [
    dataTable(
      ["When", "What", "Where"],
      calls.map((
        entry,
      ) => [timeText(entry.at_ms), auditEntryText(entry), quiet(`on ${entry.member}, from ${entry.from}`)]),
      "Nobody has changed anything yet.",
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
    panel("Changes of primary", null, withResponse("GET /v1/failover/history", primaryChangesTable)),
    panel("Configuration", null, withResponse("GET /v1/config/history", configVersionsTable)),
    panel("Who did what", null, auditTable()),
  ],
};
