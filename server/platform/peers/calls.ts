import { messageOf } from "../../../base/mod.ts";
import { RaftError } from "../../../raft/mod.ts";
import type { HttpTransport } from "../../../raft/transport/mod.ts";
import type { MemberAnswers, MemberQuestions } from "../../health/questions.ts";
import type { BootstrapPeer } from "../../members/bootstrap_decision.ts";
import { Problem, type ProblemCode } from "../http/problem.ts";

/** The call that passes an operator's question on. The calling node has checked the operator's right. */
export const INSPECT_CALL = "inspect";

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

/** The body of that call. */
export interface PeerQuestion<
  K extends keyof MemberQuestions = keyof MemberQuestions,
> {
  readonly question: K;
  readonly input: MemberQuestions[K][0];
}

/** Asks a member. One that does not know the call or the question reports `not_found`. */
export async function askPeer<K extends keyof MemberQuestions>(
  http: HttpTransport,
  peer: BootstrapPeer,
  asked: PeerQuestion<K>,
  timeoutMs: number,
): Promise<MemberQuestions[K][1]> {
  const bytes = await http.call(peer, INSPECT_CALL, encodeJson(asked), {
    timeoutMs,
  });
  const answer = unwrapRpcResponse(decodeJson(bytes) as RpcResponse);
  return answer as MemberQuestions[K][1];
}

/** Answers a member's question. */
export function answerPeer<K extends keyof MemberQuestions>(
  answers: MemberAnswers | null,
  { question, input }: PeerQuestion<K>,
): Promise<unknown> {
  if (answers === null) throw new Problem("busy", "It is starting; ask again");
  if (Object.hasOwn(answers, question)) return answers[question](input);
  throw new Problem("not_found", `There is no question "${question}"`);
}
