/**
 * A node's source of routes: computes the routing table from its replicated state, and answers the routers' questions
 * through the agents.
 *
 * A *verifier* is a role's stored password hash, and a *proof* is a client's response to a SCRAM or MD5 challenge. A
 * router receives a verifier only if it presents a matching proof.
 *
 * @module
 */
import { type Clock, pollUntil } from "../../base/mod.ts";
import type { ClusterState, MemberId } from "../../pg/cluster/mod.ts";
import { isStopPrepared, type Observations, plannedStopOf } from "../../pg/policy/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { logAtDebug } from "../platform/observe/logger.ts";
import { computeRoutingTable } from "./compute_routes.ts";
import { type LoopQuestion, PROOF_REJECTED } from "./data_path/questions.ts";
import { EMPTY_ROUTING_TABLE, type RoutedStop, type Routes } from "./data_path/route_table.ts";
import { isProofOf } from "./data_path/scripts/credential.ts";
import { hbaTextsOf } from "./hba_versions.ts";
import type { RouteSource } from "./router.ts";

/** What routers ask the members' agents on behalf of their sessions. Each call has its own time limit. */
export interface AgentQueries {
  /** A role's stored password; null if it has none. */
  verifier(member: MemberId, user: string): Promise<string | null>;
  /** The questions that need no knowledge of the routes. */
  answer(question: Exclude<LoopQuestion, QuestionOf<"verifier">>): Promise<string>;
}

export interface ClusterRoutesOptions {
  readonly id: MemberId;
  settings(): NodeConfig["router"];
  /** The current value, which can change at run time. */
  electionTimeoutMs(): number;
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
/** Twice what routers with default settings and few sessions need to hold them. */
const SLOW_STOP_MS = 10_000;

type QuestionOf<K> = Extract<LoopQuestion, { kind: K }>;

/** Logs a failure and turns it into "no answer", because the router waits for a reply to each question. */
function asUnanswered(error: unknown): null {
  logAtDebug("A router request failed")(error);
  return null;
}

/** What a node tells routers: its own, and the standalone ones. */
export class ClusterRoutes implements RouteSource {
  /**
   * The planned stop of the primary, such as a switchover, that waits only for its target and the routers, and when
   * this node first saw that. The ID is null if there is no such stop.
   */
  #prepared: { readonly id: string | null; readonly sinceMs: number } = { id: null, sinceMs: 0 };
  /** A cache by role, refreshed when a proof does not match. A stale entry admits nobody: the server checks too. */
  readonly #verifiers = new Map<string, Promise<string | null>>();

  constructor(private readonly node: ClusterRoutesOptions) {}

  routes({ isStandalone = false } = {}): Routes {
    const { id, clock } = this.node;
    const settings = this.node.settings();
    const state = this.node.state();
    const observations = this.node.observations();
    if (observations === null) return { table: EMPTY_ROUTING_TABLE, hba: new Map() };

    this.#trackPreparedStop(state, observations);
    const offersLocalStandby = settings.readOnlyWithoutLeader && !this.node.hasLeader();
    const table = computeRoutingTable(state, observations, {
      ...settings,
      near: isStandalone ? undefined : id,
      lastResort: offersLocalStandby ? id : null,
      preparedMs: clock.nowMs() - this.#prepared.sinceMs,
    });
    return { table, hba: hbaTextsOf(state, table.hbaVersions) };
  }

  /** The planned stop that has been waiting unusually long for its target or the routers; null for none. */
  slowStop(): RoutedStop | null {
    const { stop } = this.routes().table;
    const isSlow = this.node.clock.nowMs() - this.#prepared.sinceMs >= SLOW_STOP_MS;
    return isSlow && stop?.isPrepared ? stop : null;
  }

  confirm(): Promise<void> {
    return this.node.confirm(this.node.electionTimeoutMs());
  }

  answer(question: LoopQuestion): Promise<string | null> {
    const answer = question.kind === "verifier" ? this.#provenVerifier(question) : this.node.agents.answer(question);
    return answer.catch(asUnanswered);
  }

  /**
   * Returns a role's verifier if the proof matches it, `PROOF_REJECTED` if not, and null if the server's agent is
   * unreachable. The local PostgreSQL is tried first, but it may be down, or not have replayed a new password yet.
   */
  async #provenVerifier({ member, user, proof }: QuestionOf<"verifier">): Promise<string | null> {
    const { agents, clock, signal } = this.node;
    const cached = await this.#cachedVerifier(user);
    if (cached !== null && proof.kind === "scram" && isProofOf(proof, cached)) return cached;

    // Only an unreachable agent is retried. A role without a password gets an empty verifier, which no proof matches.
    const queryServer = () => agents.verifier(member, user).then((stored) => stored ?? "", asUnanswered);
    const verifier = await pollUntil(queryServer, {
      clock,
      signal,
      timeoutMs: VERIFIER_TIMEOUT_MS,
      everyMs: VERIFIER_RETRY_MS,
    });
    if (verifier === null) return null;
    this.#verifiers.set(user, Promise.resolve(verifier));
    return isProofOf(proof, verifier) ? verifier : PROOF_REJECTED;
  }

  /** Restarts the time measurement whenever the prepared stop changes. */
  #trackPreparedStop(state: ClusterState, observations: Observations): void {
    const stop = isStopPrepared(state, observations) ? plannedStopOf(state, observations) : null;
    const id = stop?.id ?? null;
    if (id !== this.#prepared.id) this.#prepared = { id, sinceMs: this.node.clock.nowMs() };
  }

  /** Asks the local PostgreSQL on a cache miss. The promise is cached, so concurrent logins share one query. */
  #cachedVerifier(user: string): Promise<string | null> {
    const { id, agents } = this.node;
    const cached = this.#verifiers.get(user);
    if (cached) return cached;
    if (this.#verifiers.size >= MAX_VERIFIERS) this.#verifiers.clear();
    const verifier = agents.verifier(id, user).catch(asUnanswered);
    this.#verifiers.set(user, verifier);
    return verifier;
  }
}
