/**
 * Involves every database node in a configuration change, through remote calls that local_settings.ts handles. Nodes
 * may differ in libraries, locales and memory, so one node cannot validate for the others.
 *
 * @module
 */
import type { AgentReports } from "../../pg/agent/mod.ts";
import type { NamedHbaRule } from "../../pg/cluster/mod.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { MemberCall, type MemberResponses } from "../platform/member_call.ts";
import type { LocalAgent } from "./local_agent.ts";
import { type CheckedRules, LocalSettings, type ParameterValues } from "./local_settings.ts";
import type { LocalPostgres } from "./postgres/local_postgres.ts";
import type { MemberConfigJson } from "./schemas.ts";
import { CLUSTER } from "./state.ts";

const CHECK_TIMEOUT_MS = 30_000;

/** Registers the remote calls, and makes them. */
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

  /** Each member's reason to refuse the parameters, or null. */
  checkParameters(next: ParameterValues): Promise<MemberResponses<string | null>> {
    return this.#callAll(this.#calls.check, next);
  }

  /** Validates pg_hba rules on one node: this one or, on a witness, a reachable database node. */
  checkRules(rules: readonly NamedHbaRule[]): Promise<CheckedRules> {
    if (this.local) return this.#calls.rules.ask(this.node.id, [...rules]);

    const reachable = this.#members().find((member) => !this.reports.isLost(member.id));
    return this.#calls.rules.ask(reachable?.id ?? this.node.id, [...rules]);
  }

  /** What `ALTER SYSTEM` has set on each member. */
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

  #callAll<I, O>(call: MemberCall<I, O>, input: I): Promise<MemberResponses<O>> {
    return call.callEach(this.#members(), input, (id) => id !== this.node.id && this.reports.isLost(id));
  }
}
