import { messageOf } from "../../base/mod.ts";
import { RaftError } from "../../raft/mod.ts";
import { Problem, type ProblemCode } from "../request/mod.ts";

/** The response to a call between nodes. */
export type RpcResponse =
  | { readonly ok: true; readonly value: unknown }
  | {
    readonly ok: false;
    readonly code: ProblemCode;
    readonly detail: string;
  };

/** Encodes the JSON body of a call or response. */
export function encodeJson(value: unknown): Uint8Array<ArrayBuffer> {
  return new TextEncoder().encode(JSON.stringify(value));
}

/** Decodes what {@linkcode encodeJson} made; null for an empty body. */
export function decodeJson(bytes: Uint8Array): unknown {
  if (bytes.length === 0) return null;
  return JSON.parse(new TextDecoder().decode(bytes));
}

/** Runs a call's handler and wraps its result or error as a response. */
export async function runRpcHandler(
  run: () => Promise<unknown>,
): Promise<RpcResponse> {
  try {
    return { ok: true, value: await run() };
  } catch (error) {
    return { ok: false, code: codeOf(error), detail: messageOf(error) };
  }
}

function codeOf(error: unknown): ProblemCode {
  if (error instanceof Problem) return error.code;
  if (!(error instanceof RaftError)) return "internal";
  switch (error.code) {
    case "membership":
      return "conflict";
    case "not_leader":
    case "no_quorum":
    case "busy":
    case "outcome_unknown":
      return error.code;
    default:
      return "stopping";
  }
}

/** Returns the value of a response, or throws the problem that the peer reported. */
export function unwrapRpcResponse(answer: RpcResponse): unknown {
  if (answer.ok) return answer.value;
  throw new Problem(answer.code, answer.detail);
}
