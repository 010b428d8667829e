/**
 * Turns an entry of the audit log into a sentence. The log stores a call's path and arguments only as text, so they are
 * matched here. That is only for display: an unknown call is shown as it was logged.
 *
 * @module
 */
/** @import { ResponseFrom } from "./core/types.ts" */
import { nodeName } from "./core/format.js";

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

/** Matches the arguments that are unset or of no interest to a reader. */
const OMITTED_ARGUMENTS = /\S+=(null|false|\(\))|\b(expected_version|author|comment|verifier|start)\b\S*/g;

/**
 * Returns a sentence such as "alice asked to switch over (to node2)."
 *
 * @param {ResponseFrom<"GET /v1/audit">["calls"][number]} entry
 */
export function auditEntryText(entry) {
  const details = describeArguments(entry.request);
  const suffix = details ? ` (${details})` : "";
  const failure = entry.outcome === "done" ? "" : ` The answer was: ${entry.outcome.replaceAll("_", " ")}.`;
  return `${describeCaller(entry.caller)} asked to ${describeCall(entry.call)}${suffix}.${failure}`;
}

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

/**
 * Describes a call's arguments, which the audit log stores only as `key=value` text: "target=2 role=null" becomes "to
 * node2".
 *
 * @param {string} request
 */
function describeArguments(request) {
  const pairs = request.replaceAll(OMITTED_ARGUMENTS, "").match(/\S+/g) ?? [];
  return pairs.join(", ")
    .replaceAll(/\b(target|from)=(\d+)/g, (_, key, id) => {
      const preposition = key === "target" ? "to" : "from";
      return `${preposition} ${nodeName(Number(id))}`;
    })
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
