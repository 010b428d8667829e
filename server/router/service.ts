/**
 * Wires the router into a node: starts the node's own router, serves the standalone ones, and registers the peer calls
 * through which any router reaches each node's PostgreSQL and sessions.
 *
 * @module
 */
import { messageOf, nullIfSystemError, pause, shareResult } from "../../base/mod.ts";
import { currentPrimary, newestEpoch } from "../../pg/cluster/mod.ts";
import type { RouterReport } from "../../pg/policy/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { postgresCertificatesOf, routerAccessOf } from "../ha/postgres/options.ts";
import { Problem } from "../platform/http/problem.ts";
import type { MissingMembersJson } from "../platform/http/schemas.ts";
import { parseCertificates } from "../platform/tls/files.ts";
import { logAtDebug } from "../platform/observe/logger.ts";
import { MemberCall } from "../platform/member_call.ts";
import { MEMBER_TABLE } from "../platform/state/member_table.ts";
import { AttachedRouters, type ClusterDescription } from "./attached_routers.ts";
import { type AgentQueries, ClusterRoutes } from "./cluster_routes.ts";
import {
  type CancelLookupResult,
  MAX_SURVEY_MS,
  mergeSessionAnswers,
  NO_SESSIONS,
  type SessionAnswer,
  type SessionQuery,
} from "./data_path/questions.ts";
import { mergeProgress } from "./data_path/stop_progress.ts";
import { DatabaseSearch } from "./search/database_search.ts";
import { shareFreshCalls, WAITERS_INTERVAL_MS } from "./fresh_calls.ts";
import { defineRouterMetrics } from "./metrics.ts";
import { type MoveRisks, queryMoveRisks, queryPasswordVerifier, querySyncWaiters } from "./search/move_risks.ts";
import type { Router } from "./router.ts";

const QUESTION_TIMEOUT_MS = 2000;
/** A search may wait for its turn. */
const SEARCH_TIMEOUT_MS = 10_000;
const SURVEY_TIMEOUT_MS = MAX_SURVEY_MS + 1000;
const SYNC_WAITERS_TIMEOUT_MS = 1000;
/** How long the CA file of PostgreSQL is cached. */
const CA_CACHE_MS = 5000;
/** The phases of an epoch, in order. */
const PHASES = ["unformed", "bootstrapping", "sealing", "granted", "open"];
/** Anybody can send cancel requests. Spaced this far apart, their lookups share one connection to each member. */
const CANCEL_LOOKUP_INTERVAL_MS = 15;
/** A lookup that would have to wait longer for its turn is dropped. */
const MAX_CANCEL_LOOKUP_WAIT_MS = 2000;

/** The router's part of a node: its own router, if one is configured, and its service for standalone routers. */
export class Routing {
  /** Null on a witness. */
  readonly attached: AttachedRouters | null;
  /** Null if none is configured, and until the node starts it. */
  router: Router | null = null;
  readonly #sessions: MemberCall<SessionQuery, SessionAnswer>;
  readonly #survey: MemberCall<SessionQuery, SessionAnswer>;
  readonly #risks: MemberCall<string, MoveRisks>;
  readonly #refreshCa: () => Promise<void>;
  /** The cached CA file of PostgreSQL; null without TLS, and empty if it is unreadable. */
  #caPem: string | null = null;
  /** The earliest start of the next lookup of a cancel request. */
  #nextLookupMs = 0;

  constructor(readonly ha: Ha) {
    const { node, reports } = ha;
    const { id, config, raft, clock, signal } = node;
    const queryRouters = (query: SessionQuery): Promise<SessionAnswer> => this.#queryOwnRouters(query);
    this.#sessions = new MemberCall(node, "routers", queryRouters);
    this.#survey = new MemberCall(node, "survey", queryRouters, { timeoutMs: SURVEY_TIMEOUT_MS });
    const search = new DatabaseSearch(() => ha.requireQueryable(), clock);
    this.#risks = new MemberCall(
      node,
      "move_risks",
      (from: string) => queryMoveRisks(ha.requireQueryable(), search, clock, from),
    );

    const certificates = postgresCertificatesOf(config.postgresql);
    this.#refreshCa = shareResult(async () => {
      if (certificates) this.#caPem = await Deno.readTextFile(certificates.ca).catch(nullIfSystemError) ?? "";
    }, { nowMs: () => clock.nowMs(), forMs: CA_CACHE_MS });

    const source = new ClusterRoutes({
      id,
      settings: () => this.ha.node.config.router,
      electionTimeoutMs: config.raft.electionTimeoutMs,
      clock,
      signal,
      agents: this.#agentQueries(search),
      state: () => ha.state(),
      observations: () => reports.isStarted ? reports.observations() : null,
      hasLeader: () => this.#hasLeader(),
      confirm: (timeoutMs) => raft.read(() => {}, { timeoutMs }),
    });
    this.attached = ha.local &&
      new AttachedRouters(source, { describe: () => this.#describe(), clock, onReport: () => ha.agent.report() });
    node.scope.onAbort(() => this.attached?.stop());
    // The node's own router polls several times a second, so it needs only significant changes.
    reports.listeners.push((isSignificant) => {
      if (isSignificant) this.refresh();
      else this.attached?.refreshRoutes();
    });
    defineRouterMetrics(node.metrics.collectors, () => this.router?.lastStats ?? null);
  }

  /** Starts the node's own router, if one is configured. It runs until the node's scope releases it. */
  async start(): Promise<void> {
    const { node: { config, clock, scope }, agent } = this.ha;
    if (!this.attached) return;
    await this.#refreshCa();
    if (config.router.readWrite === null && config.router.readOnly === null) return;
    const { Router } = await import("./router.ts");
    this.router = await Router.start({
      settings: () => this.ha.node.config.router,
      certificates: postgresCertificatesOf(config.postgresql),
      access: routerAccessOf(config),
      electionTimeoutMs: config.raft.electionTimeoutMs,
      clock,
      source: this.attached.source,
      onReport: () => agent.report(),
    });
    scope.use(this.router);
  }

  /** Passes the routes on to all routers. Call it when the state or a report may have changed. */
  refresh(): void {
    this.router?.refreshRoutes();
    this.attached?.refreshRoutes();
  }

  /** The progress of this node's router and the standalone ones towards a planned stop; null without any. */
  report(): RouterReport | null {
    const reports = [this.router?.report() ?? [], this.attached?.reports() ?? []].flat();
    if (reports.length === 0) return null;
    return { ...mergeProgress(reports), patienceMs: Math.max(...reports.map((report) => report.patienceMs)) };
  }

  /** Asks all routers about their sessions. A node that is known to be down is not waited for. */
  async askRouters(query: SessionQuery): Promise<SessionAnswer & { readonly missing: MissingMembersJson }> {
    const { node, reports } = this.ha;
    const members = node.members().filter(({ kind }) => kind === "data");
    const question = query.kind === "survey" ? this.#survey : this.#sessions;
    const { answers, missing } = await question.callEach(members, query, (id) => reports.isLost(id));
    return { ...mergeSessionAnswers(answers.map(({ answer }) => answer)), missing };
  }

  /** Asks the primary to examine its databases. */
  async askMoveRisks(from = ""): Promise<MoveRisks> {
    const primary = currentPrimary(this.ha.state());
    if (primary) return await this.#risks.ask(primary.id, from);
    throw new Problem("conflict", "There is no primary; see pgraft ctl explain");
  }

  /** Queries this node's router, and the standalone ones that follow this node. */
  async #queryOwnRouters(query: SessionQuery): Promise<SessionAnswer> {
    const answers = [this.router, this.attached].map((router) => router?.query(query) ?? NO_SESSIONS);
    return mergeSessionAnswers(await Promise.all(answers));
  }

  #hasLeader(): boolean {
    const { isRaftRunning, raft } = this.ha.node;
    return isRaftRunning && raft.leadership().leaderId !== 0;
  }

  #describe(): ClusterDescription {
    const { node, reports } = this.ha;
    // This method is synchronous, so it refreshes the cached CA for the next call.
    node.background.spawn(() => this.#refreshCa());
    const state = this.ha.state();
    const { membership } = node.peers;
    const { index, members } = membership.roster();
    const incarnations = members.map(({ incarnation }) => incarnation);
    // Until a replacement registers, the table has the address of the machine that it replaces.
    const databaseNodes = [...node.state(MEMBER_TABLE).values()]
      .filter(({ kind, incarnation = 0 }) => kind === "data" && incarnations.includes(incarnation));
    return {
      sender: node.incarnation,
      membership: {
        index: node.hasConfirmed && membership.isCommitted() ? index : 0,
        incarnations,
        apis: databaseNodes.map(({ api }) => api),
      },
      access: routerAccessOf(node.config),
      authority: this.#caPem && parseCertificates(this.#caPem).join(""),
      electionTimeoutMs: node.config.raft.electionTimeoutMs,
      progress: reports.isStarted ? PHASES.length * newestEpoch(state) + PHASES.indexOf(state.phase.kind) : 0,
      hasLeader: this.#hasLeader(),
    };
  }

  #agentQueries(search: DatabaseSearch): AgentQueries {
    const { ha } = this;
    const { node } = ha;
    const verifier = new MemberCall(
      node,
      "verifier",
      (user: string) => queryPasswordVerifier(ha.requireInstance(), user),
      { timeoutMs: QUESTION_TIMEOUT_MS },
    );
    const findWaiters = shareFreshCalls(() => querySyncWaiters(ha.requireInstance()), node.clock, WAITERS_INTERVAL_MS);
    const waiters = new MemberCall<null, number[]>(node, "sync_waiters", findWaiters, {
      timeoutMs: SYNC_WAITERS_TIMEOUT_MS,
    });
    const searched = new MemberCall(node, "search", (database: string) => search.run(database), {
      timeoutMs: SEARCH_TIMEOUT_MS,
    });
    return {
      verifier: (id, user) => verifier.ask(id, user),
      answer: async (question) => {
        switch (question.kind) {
          case "search":
            // The reason for a failure becomes the sessions' move blocker.
            return JSON.stringify(await searched.ask(question.member, question.database).catch(messageOf));
          case "sync_waiters":
            return (await waiters.ask(question.member, null)).join();
          case "cancel":
            return JSON.stringify(await this.#broadcastCancel(question));
        }
      },
    };
  }

  /** Resolves as soon as one router has taken a cancel request, and else when all have answered. */
  async #broadcastCancel(query: SessionQuery): Promise<CancelLookupResult> {
    const { node: { clock, signal }, reports } = this.ha;
    const waitMs = Math.max(0, this.#nextLookupMs - clock.nowMs());
    if (waitMs > MAX_CANCEL_LOOKUP_WAIT_MS) return NO_SESSIONS;
    this.#nextLookupMs = clock.nowMs() + waitMs + CANCEL_LOOKUP_INTERVAL_MS;
    if (waitMs > 0) await pause(clock, waitMs, signal);

    const members = [...this.ha.state().members.keys()].filter((id) => !reports.isLost(id));
    const taken = Promise.withResolvers<SessionAnswer>();
    const answers = members.map(async (id) => {
      // A cancel request is best effort, so a node that fails counts as having no sessions.
      const answer = await this.#sessions.ask(id, query).catch(logAtDebug("A node did not look up a cancel request"));
      if (answer && answer.isTaken) taken.resolve(answer);
      return answer ?? NO_SESSIONS;
    });
    return await Promise.race([taken.promise, Promise.all(answers).then(mergeSessionAnswers)]);
  }
}
