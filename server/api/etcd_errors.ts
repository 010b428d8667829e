import { present } from "../../base/mod.ts";
import {
  REVISION_COMPACTED,
  REVISION_IN_FUTURE,
} from "../../raft/machines/mod.ts";
import { Problem, type ProblemCode } from "../request/mod.ts";

/** The gRPC status code and the problem code of each etcd error. */
const KINDS: ReadonlyMap<string, readonly [grpc: number, code: ProblemCode]> =
  new Map([
    ["etcdserver: key is not provided", [3, "bad_request"]],
    ["etcdserver: duplicate key given in txn request", [3, "bad_request"]],
    ["etcdserver: too many operations in txn request", [3, "bad_request"]],
    ["etcdserver: requested lease not found", [5, "not_found"]],
    ["etcdserver: lease already exists", [9, "bad_request"]],
    ["etcdserver: too large lease TTL", [11, "bad_request"]],
    [REVISION_COMPACTED, [11, "bad_request"]],
    [REVISION_IN_FUTURE, [11, "bad_request"]],
  ]);

/** Whether a message is one of etcd's errors. */
export function isEtcdError(sentence: string): boolean {
  return KINDS.has(sentence);
}

/**
 * Creates the problem for an etcd error, with etcd's `error`, `message` and gRPC code added to the usual fields.
 *
 * @param sentence Etcd's error message.
 * @returns The problem.
 */
export function etcdProblem(sentence: string): Problem {
  const [grpc, code] = present(KINDS.get(sentence), `etcd's "${sentence}"`);
  const extra = { error: sentence, message: sentence, code: grpc };
  return new Problem(code, sentence, { extra });
}
