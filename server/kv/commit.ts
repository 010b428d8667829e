/**
 * Commits key-value operations for the HTTP APIs: checks the caller's access, and turns the state machine's refusals
 * into problems.
 *
 * @module
 */
import { type ByteString, textToByteString } from "../../raft/node/mod.ts";
import { ASSUMED_BYTES } from "../platform/http/caller_load.ts";
import type { CallerIdentity } from "../platform/http/permissions.ts";
import { Problem } from "../platform/http/problem.ts";
import type { RouteCall } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { kvRecordToJson } from "./json.ts";
import { decodeKvResult, encodeKvOperation, type KvOperation, type KvResult } from "./operation.ts";
import { KV } from "./state.ts";

/** The gRPC status with which etcd refuses a revision. */
const GRPC_OUT_OF_RANGE = 11;

/** The result of a key-value operation that was not refused. */
export type KvSuccess = Exclude<KvResult, { type: "refused" }>;

/** Commits a key-value operation. Throws a problem if it is refused or its condition fails. */
export async function commitKvOperation(node: LocalNode, call: RouteCall, operation: KvOperation): Promise<KvSuccess> {
  // Operations without a key affect the whole store. Their routes must not admit tokens that are limited to a prefix.
  if ("key" in operation) requireKeyAccess(call.identity, operation.key);
  if (returnsRecords(operation)) await call.open?.reserve(ASSUMED_BYTES.read, call.body.length);
  const data = encodeKvOperation(operation);
  const result = decodeKvResult(await node.proposer.proposeOnce(KV, data, call));
  if (result.type === "refused") throw refusalProblem(result);
  if (result.type === "compare_and_set" && !result.succeeded) throw failedConditionProblem(result);
  return result;
}

/** Describes a failed compare-and-set. It includes the current record, so that the client can retry without a read. */
function failedConditionProblem({ current, revision }: Extract<KvResult, { type: "compare_and_set" }>): Problem {
  const extra = { revision, current: current ? kvRecordToJson(current) : null };
  return new Problem(
    "precondition_failed",
    current
      ? "The key does not match the condition; check its current value and retry"
      : "The key does not exist, so the condition failed",
    { extra },
  );
}

/** Whether the response may contain a stored record, for which memory must be reserved. */
function returnsRecords(operation: KvOperation): boolean {
  return operation.type === "compare_and_set" || (operation.type === "put" && operation.returnPrevious);
}

/** Converts a refusal by the state machine into an HTTP error. */
export function refusalProblem({ reason, message }: Extract<KvResult, { type: "refused" }>): Problem {
  if (reason === "out_of_range") {
    // Only etcd's compaction is refused for this reason, so the problem also has the fields of etcd's errors.
    return new Problem("bad_request", message, { extra: { error: message, message, code: GRPC_OUT_OF_RANGE } });
  }
  return new Problem(reason === "full" ? "busy" : "bad_request", message);
}

/**
 * Keeps a token with the permission `keys` within its prefix.
 *
 * @throws {Problem} If a key, or a prefix of keys, does not begin with the caller's prefix.
 */
export function requireKeyAccess({ prefix, caller }: CallerIdentity, key: ByteString): void {
  if (!prefix || key.startsWith(textToByteString(prefix))) return;
  throw new Problem("forbidden", `The ${caller} can access only keys that begin with ${JSON.stringify(prefix)}`);
}
