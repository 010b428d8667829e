import { type Clock, pollUntil } from "../../base/mod.ts";
import type { ClusterState, MemberId } from "../../pg/cluster/mod.ts";
import { isStopPrepared, type Observations, plannedStopOf } from "../../pg/policy/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { computeRoutingTable, EMPTY_ROUTING_TABLE, hbaTextsOf, type Routes } from "./data_path/route_table.ts";
import type { RouteSource } from "./router.ts";
import type { LoopQuestion } from "./schemas.ts";
import { isProofOf } from "./data_path/scripts/log_in.ts";

/** What routers ask the members' agents on behalf of their sessions. Each call has its own time limit. */
export interface AgentQueries {
  /** A role's stored password; null if it has none. */
  verifier(member: MemberId, user: string): Promise<string | null>;
  /** The questions that need no knowledge of the routes. */
  answer(question: Exclude<LoopQuestion, Question<"verifier">>): Promise<string>;
}

export interface ClusterRoutesOptions {
  readonly id: MemberId;
  settings(): NodeConfig["router"];
  readonly electionTimeoutMs: number;
  readonly clock: Clock;
  readonly signal: AbortSignal;
  readonly agents: AgentQueries;
  /** The replicated state as it is applied here. */
  state(): ClusterState;
  /** The agents' latest reports; null until this node runs as a member. */
  observations(): Observations | null;
  hasLeader(): boolean;
  /** Resolves once everything that was committed before the call is applied here. */
  confirm(timeoutMs: number): Promise<void>;
}

const VERIFIER_TIMEOUT_MS = 2000;
const VERIFIER_RETRY_MS = 100;
const MAX_VERIFIERS = 1000;

type Question<K> = Extract<LoopQuestion, { kind: K }>;

/** What a node tells routers: its own, and the standalone ones. */
export class ClusterRoutes implements RouteSource {
  /** The planned stop that is prepared, and since when. */
  #prepared: { readonly id: string | null; readonly sinceMs: number } = { id: null, sinceMs: 0 };
  /** Kept until a proof does not match. A stale one admits nobody, because the server checks the password too. */
  readonly #verifiers = new Map<string, Promise<string | null>>();

  constructor(private readonly node: ClusterRoutesOptions) {}

  routes(): Routes {
    const { id, clock } = this.node;
    const settings = this.node.settings();
    const [state, seen] = [this.node.state(), this.node.observations()];
    if (seen === null) return { table: EMPTY_ROUTING_TABLE, hba: new Map() };
    const stop = isStopPrepared(state, seen) ? plannedStopOf(state, seen)?.id ?? null : null;
    if (stop !== this.#prepared.id) this.#prepared = { id: stop, sinceMs: clock.nowMs() };
    const table = computeRoutingTable(state, seen, {
      ...settings,
      near: id,
      lastResort: settings.readOnlyWithoutLeader && !this.node.hasLeader() ? id : null,
      preparedMs: clock.nowMs() - this.#prepared.sinceMs,
    });
    return { table, hba: hbaTextsOf(state, table.hbaVersions) };
  }

  confirm(): Promise<void> {
    return this.node.confirm(this.node.electionTimeoutMs);
  }

  answer(question: LoopQuestion): Promise<string | null> {
    const answer = question.kind === "verifier" ? this.#provenVerifier(question) : this.node.agents.answer(question);
    return answer.catch(() => null);
  }

  /** This node's PostgreSQL is asked first. It may be down, or not have replayed a new password yet. */
  async #provenVerifier({ member, user, proof }: Question<"verifier">): Promise<string | null> {
    const { agents, clock, signal } = this.node;
    const recent = await this.#recentVerifier(user);
    if (recent !== null && proof.kind === "scram" && isProofOf(proof, recent)) return recent;
    const found = await pollUntil(() => agents.verifier(member, user).then((one) => one ?? "", () => null), {
      clock,
      signal,
      timeoutMs: VERIFIER_TIMEOUT_MS,
      everyMs: VERIFIER_RETRY_MS,
    });
    if (found === null) return null;
    this.#verifiers.set(user, Promise.resolve(found));
    return isProofOf(proof, found) ? found : "";
  }

  #recentVerifier(user: string): Promise<string | null> {
    const { id, agents } = this.node;
    const known = this.#verifiers.get(user);
    if (known) return known;
    if (this.#verifiers.size >= MAX_VERIFIERS) this.#verifiers.clear();
    const found = agents.verifier(id, user).catch(() => null);
    this.#verifiers.set(user, found);
    return found;
  }
}
