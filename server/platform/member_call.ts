/**
 * Remote procedure calls that a route handler makes to any member, including this node. They add what an API client
 * needs to `Peers.define()`: a timeout, and errors that name the member.
 *
 * @module
 */
import { messageOf, withTimeout } from "../../base/mod.ts";
import { Problem, type ProblemCode } from "./http/problem.ts";
import type { MissingMembersJson } from "./http/schemas.ts";
import type { LocalNode } from "./local_node.ts";
import type { RemoteCall, SendNote } from "./peers/peers.ts";

/** Longer than a member's own query timeout, so that the member can still report that its PostgreSQL hangs. */
const READ_TIMEOUT_MS = 4000;

/** The responses of the members that could be reached, and the reason for each one that could not. */
export interface MemberResponses<T> {
  readonly answers: readonly { node_id: number; node: string; answer: T }[];
  readonly missing: MissingMembersJson;
}

/** A procedure that every member serves. The calling node must have checked the client's permission. */
export class MemberCall<I, O> {
  readonly #call: RemoteCall<I, O>;
  readonly #timeoutMs: number;
  /** The error code when there is no response. For a change, the outcome is then unknown. */
  readonly #noResponseCode: ProblemCode;

  /**
   * Registers the procedure under `name`, which must be the same on all members. Set `isChange` if it has side effects,
   * so that a missing response is reported as an unknown outcome.
   */
  constructor(
    private readonly node: LocalNode,
    name: string,
    private readonly serve: (input: I) => O | Promise<O>,
    { timeoutMs = READ_TIMEOUT_MS, isChange = false } = {},
  ) {
    this.#call = node.peers.define(name, serve);
    this.#timeoutMs = timeoutMs;
    this.#noResponseCode = isChange ? "outcome_unknown" : "conflict";
  }

  /**
   * Calls the procedure on one member.
   *
   * @throws {Problem} If the call fails there, or there is no response.
   */
  async ask(id: number, input: I): Promise<O> {
    const { node } = this;
    if (id === node.id) return await this.#callLocally(input);

    const peer = node.otherMembers().find((member) => member.id === id);
    if (!peer) throw new Problem("not_found", `Node ${id} is not a member of the cluster`);
    try {
      return await this.#call(peer, input, { timeoutMs: this.#timeoutMs });
    } catch (error) {
      // A problem is the member's response. Any other error means that there was none.
      if (error instanceof Problem) throw memberProblem(node.nameOf(id), error);
      throw new Problem(
        this.#noResponseCode,
        `${node.nameOf(id)} is unreachable at ${peer.address}: ` +
          `start pgraft on that node, or check the network (${messageOf(error)})`,
      );
    }
  }

  /** Runs the procedure in this process, with the timeout and the errors of a remote call. */
  async #callLocally(input: I): Promise<O> {
    const { id, clock, nameOf } = this.node;
    try {
      const response = await withTimeout(Promise.resolve(this.serve(input)), { clock, timeoutMs: this.#timeoutMs });
      if (response !== null) return response.value;
      throw new Problem(this.#noResponseCode, "The request timed out; the node's disk may be unresponsive");
    } catch (error) {
      throw memberProblem(nameOf(id), error);
    }
  }

  /** Calls members concurrently, and reports failures per member. Those for which `isDown` is true are not called. */
  async callEach(
    members: readonly { readonly id: number; readonly name: string }[],
    input: I,
    isDown = (_id: number) => false,
  ): Promise<MemberResponses<O>> {
    const results = await Promise.all(members.map(async ({ id, name }) => {
      const member = { node_id: id, node: name };
      if (isDown(id)) return { ...member, reason: `${this.node.nameOf(id)} is unreachable` };
      try {
        return { ...member, answer: await this.ask(id, input) };
      } catch (error) {
        return { ...member, reason: messageOf(error) };
      }
    }));
    return {
      answers: results.filter((result) => "answer" in result),
      missing: results.filter((result) => "reason" in result),
    };
  }
}

/**
 * A procedure that all members call on each other periodically. That would need a TLS connection for each pair, so a
 * member broadcasts its own result over Raft's streams. Only a member that has sent nothing recently is called.
 */
export class PeriodicMemberCall<O> {
  readonly #call: MemberCall<null, O>;
  readonly #broadcast: SendNote<O>;
  /** The last unread broadcast of each member, and when it becomes too old to use. */
  readonly #received = new Map<number, { readonly answer: O; readonly untilMs: number }>();

  constructor(private readonly node: LocalNode, name: string, serve: () => Promise<O>, maxAgeMs: number) {
    this.#call = new MemberCall(node, name, serve);
    this.#broadcast = node.peers.defineNote(name, (answer, from) => {
      this.#received.set(from, { answer, untilMs: node.clock.nowMs() + maxAgeMs });
    });
  }

  /** Returns a member's broadcast result, at most once, or else calls it. This node's own result is broadcast. */
  async ask(id: number): Promise<O> {
    const received = this.#received.get(id);
    this.#received.delete(id);
    if (received && this.node.clock.nowMs() <= received.untilMs) return received.answer;
    const answer = await this.#call.ask(id, null);
    if (id === this.node.id) this.#broadcast(this.node.otherMembers(), answer);
    return answer;
  }
}

/** Converts an error that the procedure threw on a member to the problem that the client receives. */
function memberProblem(name: string, error: unknown): Problem {
  const code = error instanceof Problem ? error.code : "internal";
  // This refusal is between the two nodes, and says nothing about the client's permission.
  if (code === "forbidden") {
    return new Problem(
      "conflict",
      `${name} does not recognize this node as a cluster member and may still be starting: try again`,
    );
  }
  return new Problem(code === "internal" ? "conflict" : code, `${name}: ${messageOf(error)}`);
}
