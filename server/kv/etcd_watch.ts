import { jsonAnswers } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import { defineRoute, type Route, type RouteCall, type RouteResponse } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { ETCD_READ, etcdHeader, recordToEtcd } from "./etcd.ts";
import {
  BOOLEAN_FIELD,
  BYTES_FIELD,
  enumField,
  etcdBody,
  type EtcdField,
  type EtcdValues,
  INTEGER_FIELD,
  KEY_FIELD,
  keyRangeOf,
  listField,
  objectField,
  optionalField,
  unsupportedField,
} from "./etcd_body.ts";
import { type KvRevision, REVISION_COMPACTED } from "./machine.ts";
import { requireKeys } from "./routes.ts";
import { ETCD_WATCH_RESPONSE, type EtcdEventJson, type EtcdWatchJson } from "./schemas.ts";
import { KV } from "./state.ts";
import type { KvChange } from "./store.ts";
import { resolveWatchStart, type WatchEnd, type WatchFormat, type WatchHub } from "./watch.ts";

const CREATE = {
  key: KEY_FIELD,
  range_end: BYTES_FIELD,
  start_revision: INTEGER_FIELD,
  progress_notify: BOOLEAN_FIELD,
  prev_kv: BOOLEAN_FIELD,
  watch_id: INTEGER_FIELD,
  filters: listField(enumField("NOPUT", "NODELETE")),
  fragment: unsupportedField(false),
};
const WATCH = { create_request: requiredField(optionalField(objectField(CREATE))) };
type CreateRequest = EtcdValues<typeof CREATE>;

export function etcdWatchRoutes(node: LocalNode, hub: WatchHub): Route[] {
  return [
    defineRoute("POST /v3/watch", {
      ...ETCD_READ,
      summary: "Watch keys, as etcd does: a line of JSON for each revision",
      body: etcdBody(WATCH),
      answers: jsonAnswers(ETCD_WATCH_RESPONSE),
    }, ({ body: { create_request: create } }, call) => {
      requireKeys(call.identity, keyRangeOf(create));
      return watch(node, hub, create, call);
    }),
  ];
}

function requiredField<T>(field: EtcdField<T | null>): EtcdField<T> {
  return {
    schema: field.schema,
    required: true,
    read(name, value): T {
      const read = field.read(name, value);
      if (read !== null) return read;
      throw new Problem("bad_request", `${name}: send what to watch`);
    },
  };
}

async function watch(
  node: LocalNode,
  hub: WatchHub,
  create: CreateRequest,
  { request, open }: RouteCall,
): Promise<RouteResponse> {
  const { start_revision: from } = create;
  const start = await resolveWatchStart(node, from > 0 ? from - 1 : null);
  const stream = hub.watch({
    ...keyRangeOf(create),
    // As in etcd, a compacted revision is reported inside the stream.
    after: start.kind === "after" ? start.after : from - 1,
    format: etcdFormat(node, create),
    signal: request.signal,
    load: open?.load,
  });
  return {
    status: 200,
    contentType: "application/json",
    text: "",
    stream: stream.pipeThrough(new TextEncoderStream()),
  };
}

function etcdFormat(node: LocalNode, create: CreateRequest): WatchFormat<string> {
  const { watch_id: id } = create;
  const line = (revision: number, result: EtcdWatchJson): string => {
    const header = etcdHeader(node, revision);
    const watchId = id === 0 ? {} : { watch_id: String(id) };
    return `${JSON.stringify({ result: { header, ...watchId, ...result } })}\n`;
  };
  return {
    started: () => line(node.state(KV).revision(), { created: true }),
    progress: (through) => create.progress_notify ? line(through, {}) : null,
    revision: (one) => {
      const events = eventsOf(one, create);
      return events.length === 0 ? null : line(one.revision, { events });
    },
    ended: (end) => line(node.state(KV).revision(), { canceled: true, ...cancelFieldsOf(end) }),
  };
}

function eventsOf({ changes }: KvRevision, { filters, prev_kv: withPrevious }: CreateRequest): EtcdEventJson[] {
  const isWanted = ({ after }: KvChange): boolean => !filters.includes(after.version === 0 ? "NODELETE" : "NOPUT");
  return changes.filter(isWanted).map(({ after, before }) => {
    const previous = withPrevious && before ? { prev_kv: recordToEtcd(before) } : {};
    if (after.version > 0) return { kv: recordToEtcd(after), ...previous };
    const mod_revision = String(after.modRevision);
    const kv = { key: btoa(after.key), mod_revision };
    return { type: "DELETE", kv, ...previous };
  });
}

function cancelFieldsOf(end: WatchEnd): EtcdWatchJson {
  return end.kind === "compacted"
    ? { compact_revision: String(end.oldest), cancel_reason: REVISION_COMPACTED }
    : { cancel_reason: "etcdserver: server stopped" };
}
