/**
 * Wires the router into a node: starts the node's own router, serves the standalone ones, and registers the peer calls
 * through which any router reaches each node's PostgreSQL and sessions.
 *
 * @module
 */
import { pause } from "../../base/mod.ts";
import { currentPrimary } from "../../pg/cluster/mod.ts";
import type { RouterReport } from "../../pg/policy/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { Problem } from "../platform/http/problem.ts";
import type { MissingMembersJson } from "../platform/http/schemas.ts";
import { MemberCall, type MemberResponses } from "../platform/member_call.ts";
import { logAtDebug } from "../platform/observe/logger.ts";
import { postgresCertificatesOf, routerAccessOf } from "../postgres/options.ts";
import { registerAgentQueries } from "./agent_queries.ts";
import { AttachedRouters, type RoutersAnswer, type StandaloneRouterName } from "./attached_routers.ts";
import { ClusterDescriber, knowsLeader } from "./cluster_describer.ts";
import { ClusterRoutes } from "./cluster_routes.ts";
import { CONNECT_FAILURE_TEXTS } from "./data_path/connect_failure.ts";
import {
  type CancelLookupResult,
  MAX_SURVEY_MS,
  mergeSessionAnswers,
  NO_SESSIONS,
  type SessionAnswer,
  type SessionQuery,
} from "./data_path/questions.ts";
import { isDelayingStop, mergeProgress } from "./data_path/stop_progress.ts";
import { defineRouterMetrics } from "./metrics.ts";
import type { RosterExtract } from "./roster.ts";
import type { Router } from "./router.ts";
import type { UnreachableTargetJson } from "./schemas.ts";
import { DatabaseSearch } from "./search/database_search.ts";
import { type MoveRisks, queryMoveRisks } from "./search/move_risks.ts";
import type { SelfTestJson } from "./self_test/schemas.ts";
import { SELF_TEST_INTERVAL_MS } from "./self_test/tester.ts";
import { listUnreachableTargets, possibleTargets } from "./target_checks.ts";
import { findUnadmittedRouters, StandaloneAddresses, type UnadmittedRouter } from "./unadmitted.ts";

/** A survey is the dry run of a switchover. Its peer call must outlast the routers' own time limit. */
const SURVEY_TIMEOUT_MS = MAX_SURVEY_MS + 1000;
/** Anybody can send cancel requests. Spaced this far apart, their lookups share one connection to each member. */
const CANCEL_LOOKUP_INTERVAL_MS = 15;
/** A lookup that would have to wait longer for its turn is dropped. */
const MAX_CANCEL_LOOKUP_WAIT_MS = 2000;

/** Which of the routers that report to a node keep a planned stop waiting. */
export interface DelayingRouters {
  readonly hasOwn: boolean;
  readonly standalone: readonly StandaloneRouterName[];
}

/** What all routers say to a switchover's dry run. */
interface RouterSurvey {
  readonly survey: SessionAnswer["survey"];
  readonly unreachableTargets: UnreachableTargetJson[];
  readonly missing: MissingMembersJson;
}

/** A standby that gets no readers from one router, which cannot connect to it. */
export interface UnreachableStandbyFacts {
  readonly member: number;
  /** Null for the node's own router. */
  readonly standalone: StandaloneRouterName | null;
  /** A fixed clause, and never a router's own text. */
  readonly reason: string;
}

/** What a node knows first-hand of routers, and tells the other nodes for their status. */
export interface RouterFacts {
  /** As its own router and the standalone ones that follow it report them. */
  readonly unreachableStandbys?: readonly UnreachableStandbyFacts[];
  /** The result of its own router's self-tests; null without a router. */
  readonly selfTest: SelfTestJson | null;
  /** Its own router and the standalone ones, if no pg_hba rule admits them. An older release omits it. */
  readonly unadmitted?: readonly UnadmittedRouter[];
  /** The standalone routers that poll it. A witness has none. */
  readonly standalone?: RosterExtract | undefined;
}

/** The router's part of a node: its own router, if one is configured, and its service for standalone routers. */
export class Routing {
  /** The standalone routers that follow this node. Null on a witness, which runs no PostgreSQL. */
  readonly attached: AttachedRouters | null;
  readonly standaloneAddresses: StandaloneAddresses;
  /** Null if none is configured, and until the node starts it. */
  router: Router | null = null;
  /** Called when {@linkcode facts} has changed in a way that changes a finding. */
  onFactsChange: () => void = () => {};
  readonly #sessionsCall: MemberCall<SessionQuery, RoutersAnswer>;
  readonly #surveyCall: MemberCall<SessionQuery, RoutersAnswer>;
  readonly #risksCall: MemberCall<string, MoveRisks>;
  readonly #describer: ClusterDescriber;
  readonly #source: ClusterRoutes;
  /** The earliest start of the next lookup of a cancel request. */
  #nextLookupMs = 0;

  constructor(readonly ha: Ha) {
    const { node, reports } = ha;
    const { id, raft, clock, signal } = node;
    const queryRouters = (query: SessionQuery): Promise<RoutersAnswer> => this.#queryOwnRouters(query);
    this.#sessionsCall = new MemberCall(node, "routers", queryRouters);
    this.#surveyCall = new MemberCall(node, "survey", queryRouters, { timeoutMs: SURVEY_TIMEOUT_MS });
    const search = new DatabaseSearch(() => ha.requireQueryable(), clock);
    this.#risksCall = new MemberCall(
      node,
      "move_risks",
      (from: string) => queryMoveRisks(ha.requireQueryable(), search, clock, from),
    );

    this.standaloneAddresses = new StandaloneAddresses(node.config.postgresql.advertise.host, clock);
    this.#describer = new ClusterDescriber(ha);
    this.#source = new ClusterRoutes({
      id,
      settings: () => this.ha.node.config.router,
      electionTimeoutMs: () => node.electionTimeoutMs,
      clock,
      signal,
      agents: registerAgentQueries(ha, search, (query) => this.#broadcastCancel(query)),
      state: () => ha.state(),
      observations: () => reports.isStarted ? reports.observations() : null,
      hasLeader: () => knowsLeader(node),
      confirm: (timeoutMs) => raft.read(() => {}, { timeoutMs }),
    });
    this.attached = ha.local &&
      new AttachedRouters(this.#source, {
        describe: () => this.#describer.describe(),
        clock,
        onReport: () => ha.agent.report(),
        onRosterChange: () => this.onFactsChange(),
      });
    node.scope.onAbort(() => this.attached?.stop());
    // The node's own router polls too, so it needs only significant changes.
    reports.listeners.push((isSignificant) => {
      if (isSignificant) this.refresh();
      else this.attached?.refreshRoutes();
    });
    defineRouterMetrics(
      node.metrics.collectors,
      () => this.router?.lastStats ?? null,
      () => this.router?.selfTest ?? null,
    );
  }

  /** Starts the node's own router, if one is configured. It runs until the node's scope releases it. */
  async start(): Promise<void> {
    const { node, agent } = this.ha;
    const { config, clock, scope } = node;
    if (!this.attached) return;
    await this.#describer.refreshCa();
    if (config.router.readWrite === null && config.router.readOnly === null) return;
    // Imported on demand, so that a node without a router does not load it.
    const { Router } = await import("./router.ts");
    this.router = await Router.start({
      settings: () => this.ha.node.config.router,
      certificates: postgresCertificatesOf(config.postgresql),
      access: routerAccessOf(config),
      electionTimeoutMs: () => node.electionTimeoutMs,
      clock,
      source: this.attached.source,
      onReport: () => agent.report(),
      selfTest: { intervalMs: () => SELF_TEST_INTERVAL_MS, onChange: () => this.onFactsChange() },
      onUnreachableStandbys: () => this.onFactsChange(),
    });
    scope.use(this.router);
  }

  facts(): RouterFacts {
    return {
      selfTest: this.router?.selfTest ?? null,
      standalone: this.attached?.rosterExtract(),
      unreachableStandbys: this.#unreachableStandbys(),
      unadmitted: findUnadmittedRouters(this.ha, this.standaloneAddresses.list()),
    };
  }

  /** Passes the routes on to all routers. Call it when the state or a report may have changed. */
  refresh(): void {
    this.router?.refreshRoutes();
    this.attached?.refreshRoutes();
  }

  /** The progress of this node's router and the standalone ones towards a planned stop; null without any. */
  report(): RouterReport | null {
    const reports: RouterReport[] = [];
    const ownReport = this.router?.report();
    if (ownReport) reports.push(ownReport);
    if (this.attached) reports.push(...this.attached.reports());
    if (reports.length === 0) return null;
    return { ...mergeProgress(reports), patienceMs: Math.max(...reports.map((report) => report.patienceMs)) };
  }

  /** The routers that a planned stop still waits for; undefined unless it has been waiting unusually long. */
  delayingRouters(): DelayingRouters | undefined {
    const stop = this.attached && this.#source.slowStop();
    if (!stop) return undefined;
    const ownReport = this.router?.report();
    return { hasOwn: ownReport ? isDelayingStop(ownReport, stop) : false, standalone: this.attached.delaying(stop) };
  }

  /** Asks all routers about their sessions. A node that is known to be down is not waited for. */
  async askRouters(query: SessionQuery): Promise<SessionAnswer & MemberResponses<SessionAnswer>> {
    const { node, reports } = this.ha;
    const members = node.members().filter(({ kind }) => kind === "database");
    const question = query.kind === "survey" ? this.#surveyCall : this.#sessionsCall;
    const { answers, missing } = await question.callEach(members, query, (id) => reports.isLost(id));
    const silent = answers.flatMap(({ answer: { unanswered = [] }, ...member }) =>
      unanswered.map((reason) => ({ ...member, reason }))
    );
    return { ...mergeSessionAnswers(answers.map(({ answer }) => answer)), answers, missing: [...missing, ...silent] };
  }

  /** A switchover's dry run: which sessions could move, and which routers cannot connect to a possible target. */
  async surveyRouters(): Promise<RouterSurvey> {
    const { node, reports } = this.ha;
    const targets = possibleTargets(this.ha.state(), reports.observations());
    const { survey, answers, missing } = await this.askRouters({
      kind: "survey",
      targets: targets.map(({ id }) => id),
    });
    return { survey, unreachableTargets: listUnreachableTargets(targets, answers, node.nameOf), missing };
  }

  /** Asks the primary what in its databases could keep sessions from moving to another server. */
  async askMoveRisks(from = ""): Promise<MoveRisks> {
    const primary = currentPrimary(this.ha.state());
    if (primary) return await this.#risksCall.ask(primary.id, from);
    throw new Problem("conflict", "There is no primary; see pgraft ctl failover status");
  }

  #unreachableStandbys(): UnreachableStandbyFacts[] {
    const own = this.router?.unreachableStandbys.map((standby) => ({ ...standby, standalone: null })) ?? [];
    const others = [...this.ha.state().members.keys()].flatMap((id) => this.attached?.unableToReach(id) ?? []);
    return [...own, ...others].map(({ failure, ...rest }) => ({ ...rest, reason: CONNECT_FAILURE_TEXTS[failure] }));
  }

  /** Queries this node's router, and the standalone ones that follow this node. */
  async #queryOwnRouters(query: SessionQuery): Promise<RoutersAnswer> {
    const [standalone, own] = await Promise.all([this.attached?.query(query), this.router?.query(query)]);
    // The node's own router comes last, so that no standalone one can replace the addresses of its clients.
    const merged = mergeSessionAnswers([standalone ?? NO_SESSIONS, own ?? NO_SESSIONS]);
    return { ...merged, unanswered: standalone?.unanswered ?? [] };
  }

  /** Resolves as soon as one router has taken a cancel request, and else when all have answered. */
  async #broadcastCancel(query: SessionQuery): Promise<CancelLookupResult> {
    const { node, reports } = this.ha;
    const { clock, signal } = node;
    const waitMs = Math.max(0, this.#nextLookupMs - clock.nowMs());
    if (waitMs > MAX_CANCEL_LOOKUP_WAIT_MS) return NO_SESSIONS;
    this.#nextLookupMs = clock.nowMs() + waitMs + CANCEL_LOOKUP_INTERVAL_MS;
    if (waitMs > 0) await pause(clock, waitMs, signal);

    const members = [...this.ha.state().members.keys()].filter((id) => !reports.isLost(id));
    const taken = Promise.withResolvers<SessionAnswer>();
    const answers = members.map(async (id) => {
      // A cancel request is best effort, so a node that fails counts as having no sessions.
      const answer = await this.#sessionsCall.ask(id, query).catch(
        logAtDebug("Could not ask a node which session a cancel request is for"),
      );
      if (answer && answer.isTaken) taken.resolve(answer);
      return answer ?? NO_SESSIONS;
    });
    return await Promise.race([taken.promise, Promise.all(answers).then(mergeSessionAnswers)]);
  }
}
