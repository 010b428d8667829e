/**
 * Converts scheduled jobs to API responses.
 *
 * @module
 */
import type { JobAction, ScheduledJob } from "../requests/schedule.ts";
import type { JobJson } from "../schemas.ts";

/** A job, for the API. */
export function jobToJson({ id, action, atMs, author, state, text, restarted }: ScheduledJob): JobJson {
  return {
    id,
    kind: action.kind,
    what: describeAction(action),
    at_ms: atMs,
    author,
    state,
    text,
    nodes: [...new Set(restarted)],
  };
}

function describeAction(action: JobAction): string {
  if (action.kind === "site") return `switch to site ${action.site}`;

  const parts: string[] = [action.kind];
  if (action.kind === "switchover") {
    if (action.from) parts.push(`from ${action.from}`);
    if (action.target) parts.push(`to ${action.target}`);
  } else {
    if (action.nodes?.length) parts.push(action.nodes.join(","));
    if (action.role) parts.push(action.role);
    if (action.pending) parts.push("if pending");
    if (action.inPlace) parts.push("in place");
  }
  return parts.join(" ");
}
