/**
 * The events of `GET /v1/watch`. An event's ID is a revision, which a reconnecting client sends as `Last-Event-ID`.
 *
 * @module
 */
import type { ServerSentEventMessage } from "@std/http/server-sent-event-stream";
import { kvRecordToJson } from "./json.ts";
import type { KvRevision } from "./machine.ts";
import type { KvChangeJson } from "./schemas.ts";
import type { KvChange } from "./store.ts";

/** The error message for a watch that needs changes before `oldest`, the first revision that this node retains. */
export function compactedText(oldest: number): string {
  return `Changes before revision ${oldest} are compacted on this node; read the keys, and watch from the revision of that response`;
}

/** Says that all revisions up to `through` were sent. */
export function progressEvent(through: number): ServerSentEventMessage {
  return { event: "progress", id: through, data: JSON.stringify({ revision: through }) };
}

/** Carries the watched changes of one revision. With `withPrevious`, each includes the record that it replaced. */
export function revisionEvent({ revision, changes }: KvRevision, withPrevious: boolean): ServerSentEventMessage {
  const json = changes.map((change) => changeToJson(change, withPrevious));
  const data = JSON.stringify({ revision, changes: json });
  return { event: "change", id: revision, data };
}

function changeToJson({ after, before }: KvChange, withPrevious: boolean): KvChangeJson {
  const { key, key_base64, ...record } = kvRecordToJson(after);
  const name = key === undefined ? { key_base64 } : { key };
  const isTombstone = after.version === 0;
  const change: KvChangeJson = isTombstone
    ? { type: "delete", ...name, mod_revision: after.modRevision }
    : { type: "put", ...name, ...record };
  if (!withPrevious) return change;
  return { ...change, previous: before ? kvRecordToJson(before) : null };
}

/** Ends a stream at shutdown. It has no ID, so a reconnecting client sends the last revision that it received. */
export function stoppingEvent(): ServerSentEventMessage {
  const data = JSON.stringify({ code: "stopping", detail: "The node is stopping; reconnect to another node" });
  return { event: "end", data };
}

/** Ends the stream of a watcher that fell behind. `oldest` is the first revision that this node retains. */
export function compactedEvent(oldest: number): ServerSentEventMessage {
  const data = JSON.stringify({ code: "compacted", detail: compactedText(oldest), oldest_revision: oldest });
  return { event: "compacted", data };
}
