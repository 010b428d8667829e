/**
 * The HTTP handlers of the key-value store. A read is linearizable unless it asks for `stale`, and a write returns once
 * it is committed. schemas.ts has the contracts.
 *
 * @module
 */
import { textToByteString } from "../../raft/node/mod.ts";
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, type Route } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { commitKvOperation, requireKeyAccess } from "./commit.ts";
import { kvRecordToJson, parseBytesField } from "./json.ts";
import { logRoutes } from "./log_routes.ts";
import type { KvExpectation, KvOperation } from "./operation.ts";
import { KV_API, MAX_LIST_BYTES } from "./schemas.ts";
import { KV } from "./state.ts";

/** The routes of the key-value store. */
export function kvRoutes(node: LocalNode): Route[] {
  return [
    ...logRoutes(node),
    ...bindRoutes(KV_API, {
      "GET /v1/kv": async ({ prefix, limit, stale }, { identity }) => {
        const key = textToByteString(prefix);
        requireKeyAccess(identity, key);
        const kv = node.state(KV);
        const { listing, revision } = await node.read(
          () => ({ listing: kv.list(key, { limit, maxBytes: MAX_LIST_BYTES }), revision: kv.revision() }),
          { stale },
        );
        const { records, count, more } = listing;
        return { kvs: records.map(kvRecordToJson), count, more, revision };
      },
      "GET /v1/kv/:key*": async (params, { identity }) => {
        const { stale } = params;
        const name = requestedKey(params);
        const kv = node.state(KV);
        const key = textToByteString(name);
        requireKeyAccess(identity, key);
        const { record, revision } = await node.read(() => ({ record: kv.get(key), revision: kv.revision() }), {
          stale,
        });
        if (record) return { ...kvRecordToJson(record), revision };
        const detail = `The key "${name}" does not exist`;
        throw new Problem("not_found", detail, { extra: { revision } });
      },
      "PUT /v1/kv/:key*": async (params, call) => {
        const { body } = params;
        const value = parseBytesField("value", body.value, body.value_base64);
        if (value === undefined) throw new Problem("bad_request", "value: either value or value_base64 is required");
        const ifValue = parseBytesField("if_value", body.if_value, body.if_value_base64);
        const expected = expectationOf(body.if_revision, ifValue);
        const key = textToByteString(requestedKey(params));
        const atMs = Date.now();
        const operation: KvOperation = expected
          ? { type: "compare_and_set", key, expected, value, atMs }
          : { type: "put", key, value, returnPrevious: false, atMs };
        const result = await commitKvOperation(node, call, operation);
        return { revision: result.revision };
      },
      "DELETE /v1/kv/:key*": async (params, call) => {
        const modRevision = params.if_revision;
        const key = textToByteString(requestedKey(params));
        if (modRevision === null) {
          const result = await commitKvOperation(node, call, { type: "delete", key });
          const deleted = result.type === "delete" ? result.deleted : 0;
          return { revision: result.revision, deleted };
        }
        const result = await commitKvOperation(node, call, {
          type: "compare_and_set",
          key,
          expected: { type: "mod_revision", modRevision },
          value: null,
        });
        // A failed condition throws, and `if_revision` is at least 1, so the key existed.
        return { revision: result.revision, deleted: 1 };
      },
    }),
  ];
}

/** Returns the key of a request. `exact_key` overrides the path, which cannot express keys such as `.` and `..`. */
function requestedKey(params: { readonly key: string; readonly exact_key: string }): string {
  return params.exact_key || params.key;
}

/** Returns the condition of a write; null if it is unconditional. */
function expectationOf(modRevision: number | undefined, value: string | undefined): KvExpectation | null {
  if (modRevision !== undefined && value !== undefined) {
    throw new Problem("bad_request", "if_revision and if_value are mutually exclusive");
  }
  if (modRevision !== undefined) return { type: "mod_revision", modRevision };
  return value === undefined ? null : { type: "value", value };
}
