import { messageOf, withTimeout } from "../../base/mod.ts";
import { Problem, type ProblemCode } from "./http/problem.ts";
import type { MissingMembersJson } from "./http/schemas.ts";
import type { LocalNode } from "./local_node.ts";
import type { RemoteCall, SendNote } from "./peers/peers.ts";

/** Longer than a member's own query timeout, so that the member can still report that its PostgreSQL hangs. */
const READ_TIMEOUT_MS = 4000;

/** The answers of those members that gave one. */
export interface GatheredAnswers<T> {
  readonly answers: readonly { member_id: number; member: string; answer: T }[];
  readonly missing: MissingMembersJson;
}

/**
 * A remote procedure that an operator calls on a member, which may be this node. The calling node has checked the
 * right.
 */
export class Question<I, O> {
  readonly #call: RemoteCall<I, O>;
  readonly #timeoutMs: number;
  /** Without an answer, the outcome of a change is unknown. */
  readonly #silenceCode: ProblemCode;

  constructor(
    private readonly node: LocalNode,
    name: string,
    private readonly answer: (input: I) => O | Promise<O>,
    { timeoutMs = READ_TIMEOUT_MS, isChange = false } = {},
  ) {
    this.#call = node.peers.define(name, answer);
    this.#timeoutMs = timeoutMs;
    this.#silenceCode = isChange ? "outcome_unknown" : "conflict";
  }

  /** @throws {Problem} One that names the member. */
  async ask(id: number, input: I): Promise<O> {
    const node = this.node;
    const timeoutMs = this.#timeoutMs;
    const peer = node.otherMembers().find((one) => one.id === id);
    if (!peer && id !== node.id) throw new Problem("not_found", `Node ${id} is not a member`);
    try {
      if (peer) return await this.#call(peer, input, { timeoutMs });
      const answer = await withTimeout(Promise.resolve(this.answer(input)), { clock: node.clock, timeoutMs });
      if (answer !== null) return answer.value;
      throw new Problem(this.#silenceCode, "It took too long; its disk may be stuck");
    } catch (error) {
      if (error instanceof Problem || !peer) throw refusalOf(node.nameOf(id), error);
      throw new Problem(
        this.#silenceCode,
        `${node.nameOf(id)} does not answer at ${peer.address}: ` +
          `start pgraft there, or check the network (${messageOf(error)})`,
      );
    }
  }

  /** Asks members at the same time. One that fails, or is known to be lost, does not hide the others. */
  async askEach(
    members: readonly { readonly id: number; readonly name: string }[],
    input: I,
    isLost = (_id: number) => false,
  ): Promise<GatheredAnswers<O>> {
    const results = await Promise.all(members.map(async ({ id, name }) => {
      const member = { member_id: id, member: name };
      if (isLost(id)) return { ...member, why: `${this.node.nameOf(id)} does not answer` };
      return await this.ask(id, input).then(
        (answer) => ({ ...member, answer }),
        (error) => ({ ...member, why: messageOf(error) }),
      );
    }));
    return {
      answers: results.filter((one) => "answer" in one),
      missing: results.filter((one) => "why" in one),
    };
  }
}

/**
 * A question that all members ask each other periodically. Each would need a new TLS connection to every other, so a
 * member that asks itself sends the answer to all. Only a member that has sent nothing new is called.
 */
export class PeriodicQuestion<O> {
  readonly #question: Question<null, O>;
  readonly #send: SendNote<O>;
  readonly #received = new Map<number, { readonly answer: O; readonly untilMs: number }>();

  constructor(private readonly node: LocalNode, name: string, answer: () => Promise<O>, periodMs: number) {
    this.#question = new Question(node, name, answer);
    this.#send = node.peers.defineNote(name, (answer, from) => {
      this.#received.set(from, { answer, untilMs: node.clock.nowMs() + periodMs });
    });
  }

  async ask(id: number): Promise<O> {
    const received = this.#received.get(id);
    this.#received.delete(id);
    if (received && this.node.clock.nowMs() <= received.untilMs) return received.answer;
    const answer = await this.#question.ask(id, null);
    if (id === this.node.id) this.#send(this.node.otherMembers(), answer);
    return answer;
  }
}

function refusalOf(name: string, error: unknown): Problem {
  const code = error instanceof Problem ? error.code : "internal";
  // This refusal is between the two nodes, and says nothing about the operator's rights.
  if (code === "forbidden") {
    return new Problem(
      "conflict",
      `${name} does not know this node as a member, and may be starting: try again`,
    );
  }
  return new Problem(code === "internal" ? "conflict" : code, `${name}: ${messageOf(error)}`);
}
