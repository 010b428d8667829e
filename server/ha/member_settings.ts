/**
 * Involves every database node in a configuration change, through remote calls that local_settings.ts handles. Nodes
 * may differ in libraries, locales and memory, so one node cannot validate for the others.
 *
 * @module
 */
import type { AgentReports } from "../../pg/agent/mod.ts";
import type { NamedHbaRule } from "../../pg/cluster/mod.ts";
import { Problem } from "../platform/http/problem.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { MemberCall, type MemberResponses } from "../platform/member_call.ts";
import type { LocalAgent } from "./local_agent.ts";
import { type CheckedRules, LocalSettings, type ParameterValues } from "./local_settings.ts";
import type { LocalPostgres } from "./postgres/local_postgres.ts";
import type { MemberConfigJson } from "./schemas.ts";
import { CLUSTER } from "./state.ts";

const CHECK_TIMEOUT_MS = 30_000;

/**
 * Both ends of the remote calls. The constructor registers this node's handlers, so create one instance per node.
 * `local` is null on a witness, a node that votes but runs no PostgreSQL.
 */
export class MemberSettings {
  readonly #calls;

  constructor(
    private readonly node: LocalNode,
    private readonly local: LocalPostgres | null,
    private readonly reports: AgentReports,
    agent: LocalAgent,
  ) {
    const handler = new LocalSettings(node, local, reports, agent);
    const longTimeout = { timeoutMs: CHECK_TIMEOUT_MS };
    this.#calls = {
      check: new MemberCall(
        node,
        "check_parameters",
        (next: ParameterValues) => handler.checkParameters(next),
        longTimeout,
      ),
      rules: new MemberCall(
        node,
        "check_rules",
        (rules: NamedHbaRule[]) => handler.checkRules(rules),
        longTimeout,
      ),
      altered: new MemberCall(node, "altered_settings", (_input: null) => handler.altered(), longTimeout),
      apply: new MemberCall(
        node,
        "await_config",
        (input: [version: number, names: string[]]) => handler.finishChange(...input),
        longTimeout,
      ),
    };
  }

  /** Validates the complete set of parameters on each node. A node responds with its error, or null if it accepts. */
  checkParameters(next: ParameterValues): Promise<MemberResponses<string | null>> {
    return this.#callAll(this.#calls.check, next);
  }

  /** Validates pg_hba rules on one node: this one or, on a witness, a reachable database node. */
  async checkRules(rules: readonly NamedHbaRule[]): Promise<CheckedRules> {
    if (this.local) return await this.#calls.rules.ask(this.node.id, [...rules]);

    const reachable = this.#members().find((member) => !this.reports.isLost(member.id));
    if (!reachable) {
      throw new Problem(
        "conflict",
        "The pg_hba rules cannot be validated, because no database node is reachable: start one",
      );
    }
    return await this.#calls.rules.ask(reachable.id, [...rules]);
  }

  /** Returns the values that `ALTER SYSTEM` has set on each member. */
  altered(): Promise<MemberResponses<ParameterValues>> {
    return this.#callAll(this.#calls.altered, null);
  }

  /**
   * Waits until all nodes have applied a version. Resets any `ALTER SYSTEM` value that would override one of `names`.
   */
  awaitVersion(version: number, names: readonly string[]): Promise<MemberResponses<MemberConfigJson>> {
    return this.#callAll(this.#calls.apply, [version, [...names]]);
  }

  #members(): { id: number; name: string }[] {
    return [...this.node.state(CLUSTER).members.keys()].map((id) => ({ id, name: this.node.nameOf(id) }));
  }

  /** Calls every database node. One that is known to be unreachable is listed as missing, to avoid a timeout. */
  #callAll<I, O>(call: MemberCall<I, O>, input: I): Promise<MemberResponses<O>> {
    const isUnreachable = (id: number): boolean => id !== this.node.id && this.reports.isLost(id);
    return call.callEach(this.#members(), input, isUnreachable);
  }
}
