import type { HttpTransport } from "../../raft/http/mod.ts";
import type { MemberAnswers, MemberQuestions } from "../inspect/mod.ts";
import { Problem } from "../request/mod.ts";
import type { BootstrapPeer } from "./bootstrap_decision.ts";
import {
  decodeJson,
  encodeJson,
  type RpcResponse,
  unwrapRpcResponse,
} from "./rpc.ts";

/** The call that passes an operator's question on. The calling node has checked the operator's right. */
export const INSPECT_CALL = "inspect";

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
