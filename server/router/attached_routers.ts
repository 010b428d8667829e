/**
 * A node's side of standalone routers. Each router long-polls every node. The node responds when the routes change, or
 * when it has a query about the router's sessions.
 *
 * ```text
 * router                                   node
 *   |-- poll (version of its routes) ------->|  waits for a change or a query
 *   |<------------------ routes, queries ----|
 *   |-- poll (answers to the queries) ------>|
 * ```
 *
 * A router *follows* the one node whose routes it uses. Only that node queries it, so no session is counted twice.
 * Polls also report progress towards a *planned stop* of the primary, such as a switchover, which waits for the routers
 * to pause their sessions.
 *
 * @module
 */
import { type Clock, withTimeout } from "../../base/mod.ts";
import type { RouterReport } from "../../pg/policy/mod.ts";
import type { RouterLevel } from "../ha/feature_level.ts";
import { Problem } from "../platform/http/problem.ts";
import type { UnreachableStandby } from "./avoided_standbys.ts";
import { routerName } from "../status/router_schemas.ts";
import { MAX_SURVEY_MS, mergeSessionAnswers, type SessionAnswer, type SessionQuery } from "./data_path/questions.ts";
import type { RoutedStop } from "./data_path/route_table.ts";
import { isDelayingStop } from "./data_path/stop_progress.ts";
import { type RosterExtract, RouterRoster } from "./roster.ts";
import type { RouteSource } from "./router.ts";
import {
  type ClusterDescription,
  encodeRoutes,
  FORGOTTEN_MS,
  type NumberedQuery,
  POLL_MS,
  type RouterUpdate,
} from "./router_update.ts";
import type { RouterPoll } from "./schemas.ts";
import { withAttributedChecks } from "./target_checks.ts";
import { limitSurvey, safeAnswer } from "./untrusted.ts";

/** A router that has sent no request for this long gets no queries. */
const ABSENT_MS = 2 * POLL_MS;
const QUERY_TIMEOUT_MS = 3500;
const SURVEY_TIMEOUT_MS = MAX_SURVEY_MS + 500;
const MAX_ROUTERS = 256;
/** For each token, so that routers which do not answer keep no others from being asked. */
const MAX_QUERIES = 1000;
const MAX_NAMED_ROUTERS = 5;

/** What identifies a standalone router to an operator: its token and its address. */
export type StandaloneRouterName = Pick<AttachedRouter, "caller" | "host">;

/** The merged answers of some routers. */
export interface RoutersAnswer extends SessionAnswer {
  /** A sentence for each token with routers that did not answer. An older release omits it. */
  readonly unanswered?: readonly string[];
}

/** Returns the name of the token by which the API has identified a caller. */
function tokenNameOf(caller: string): string {
  return caller.replace(/^token /, "");
}

/** What a node remembers of one standalone router. */
interface AttachedRouter {
  /** The authenticated API caller. Routers that share a token have the same one. */
  readonly caller: string;
  /** The address from which it first polled. */
  readonly host: string;
  poll: Omit<RouterPoll, "answers">;
  lastPollMs: number;
  /** The queries to deliver with the next response. */
  readonly queries: NumberedQuery[];
  /** Its long poll that waits for a change, with the version of the routes that the router has. */
  openPoll: { readonly version: string; complete(): void } | null;
}

/** The standalone routers that poll this node. */
export class AttachedRouters {
  readonly #routers = new Map<string, AttachedRouter>();
  readonly #pendingQueries = new Map<
    number,
    { readonly router: AttachedRouter; resolve(answer: SessionAnswer): void }
  >();
  /** The number of pending queries, by caller. */
  readonly #queryCounts = new Map<string, number>();
  readonly #roster: RouterRoster;
  readonly #boot = crypto.randomUUID();
  /** Numbers both responses and queries. Each only needs increasing numbers, so gaps do no harm. */
  #nextId = 1;
  #isStopped = false;

  /** `source` provides their routes, and answers their questions. */
  constructor(
    readonly source: RouteSource,
    private readonly node: {
      describe(): ClusterDescription;
      readonly clock: Clock;
      onReport(): void;
      onRosterChange(): void;
    },
  ) {
    this.#roster = new RouterRoster(node.clock, () => node.onRosterChange());
  }

  /** Responds to a long poll as soon as there are new routes or queries. */
  async poll(poll: RouterPoll, caller: string, host: string): Promise<RouterUpdate> {
    const router = this.#record(poll, caller, host);
    this.#roster.record(router.poll, tokenNameOf(caller), host);
    if (poll.confirm) await this.source.confirm();
    const isUpToDate = poll.version === this.#currentRoutes().version;
    if (isUpToDate && router.queries.length === 0) {
      await this.#waitForChange(router, poll.version);
    }
    return {
      ...this.#currentRoutes(),
      boot: this.#boot,
      sequence: this.#nextId++,
      queries: router.queries.splice(0),
      routerCount: this.#roster.countInContact(),
    };
  }

  /** Completes the long polls whose routes are outdated. Call it when the routes may have changed. */
  refreshRoutes(): void {
    const waiting = this.#seenWithin(ABSENT_MS).filter(({ openPoll }) => openPoll !== null);
    if (waiting.length === 0) return;
    const { version } = this.#currentRoutes();
    for (const { openPoll } of waiting) {
      if (openPoll && openPoll.version !== version) openPoll.complete();
    }
  }

  /** Each router's progress towards a planned stop. */
  reports(): RouterReport[] {
    return this.#seenWithin(FORGOTTEN_MS).map(({ poll }) => poll.report).filter((report) => report !== null);
  }

  /** The routers that a planned stop waits for. */
  delaying(stop: RoutedStop): StandaloneRouterName[] {
    const routers = this.#seenWithin(FORGOTTEN_MS).filter(({ poll }) =>
      poll.report && isDelayingStop(poll.report, stop)
    );
    return routers.slice(0, MAX_NAMED_ROUTERS).map(({ caller, host }) => ({ caller, host }));
  }

  /** The highest feature level that each router supports. */
  levels(): RouterLevel[] {
    return this.#seenWithin(FORGOTTEN_MS).map(({ caller, host, poll }) => ({
      caller,
      host,
      maxLevel: poll.levels.max,
    }));
  }

  /** What the status shows of the routers; nothing once the node stops, because they can no longer reach it. */
  rosterExtract(): RosterExtract {
    return this.#isStopped ? { listed: [], tokens: [] } : this.#roster.extract(Date.now());
  }

  /** A few of the routers that follow this node, and say that they cannot connect to a standby. */
  unableToReach(member: number): (UnreachableStandby & { readonly standalone: StandaloneRouterName })[] {
    const followers = this.#seenWithin(ABSENT_MS).filter(({ poll }) => poll.follows);
    const reports = followers.flatMap(({ caller, host, poll }) => {
      const report = poll.unreachableStandbys?.find((standby) => standby.member === member);
      return report ? [{ ...report, standalone: { caller, host } }] : [];
    });
    // One more than a finding names, so that it can say that there are others.
    return reports.slice(0, MAX_NAMED_ROUTERS + 1);
  }

  /** Queries the sessions of the routers that follow this node. One that does not answer costs only its own part. */
  async query(query: SessionQuery): Promise<RoutersAnswer> {
    // A router without a report is not listening, so it has no sessions.
    const followers = this.#seenWithin(ABSENT_MS).filter(({ poll }) => poll.follows && poll.report);
    const byToken = Map.groupBy(followers, ({ caller }) => tokenNameOf(caller));
    const parts = await Promise.all([...byToken].map(([token, routers]) => this.#queryToken(token, routers, query)));
    return { ...mergeSessionAnswers(parts), unanswered: parts.flatMap(({ unanswered = [] }) => unanswered) };
  }

  /** Ends all long polls. The routers continue with the other nodes. */
  stop(): void {
    this.#isStopped = true;
    for (const { openPoll } of this.#routers.values()) openPoll?.complete();
  }

  /** Keeps a poll open for up to {@linkcode POLL_MS}. It replaces the router's previous one. */
  async #waitForChange(router: AttachedRouter, version: string): Promise<void> {
    const { promise, resolve } = Promise.withResolvers<void>();
    const openPoll = { version, complete: resolve };
    router.openPoll?.complete();
    router.openPoll = openPoll;
    await withTimeout(promise, { clock: this.node.clock, timeoutMs: POLL_MS });
    // A newer poll may have replaced this one during the wait.
    if (router.openPoll === openPoll) router.openPoll = null;
  }

  /** Queries the routers of one token, and limits what they can add to the result. */
  async #queryToken(token: string, routers: readonly AttachedRouter[], query: SessionQuery): Promise<RoutersAnswer> {
    const answers: SessionAnswer[] = [];
    const silent = new Set<string>();
    await Promise.all(routers.map(async (router) => {
      const answer = await this.#ask(router, query);
      if (answer) answers.push(safeAnswer(answer, query, routerName({ address: router.host, token })));
      else silent.add(router.host);
    }));

    const merged = mergeSessionAnswers(answers);
    const survey = limitSurvey(merged.survey, token);
    if (silent.size === 0) return { ...merged, survey };

    const addresses = [...silent].slice(0, MAX_NAMED_ROUTERS).join(", ");
    const address = silent.size > MAX_NAMED_ROUTERS ? `${addresses} and more` : addresses;
    const subject = silent.size === 1 ? "the router" : "the routers";
    return { ...merged, survey, unanswered: [`${subject} at ${routerName({ address, token })} did not respond`] };
  }

  /**
   * Delivers a query in the response to a poll. The router sends the answer with its next request. Returns null if it
   * does not do so in time.
   */
  async #ask(router: AttachedRouter, query: SessionQuery): Promise<SessionAnswer | null> {
    if ((this.#queryCounts.get(router.caller) ?? 0) >= MAX_QUERIES) return null;
    this.#countQueries(router.caller, 1);
    const { promise, resolve } = Promise.withResolvers<SessionAnswer>();
    const id = this.#nextId++;
    this.#pendingQueries.set(id, { router, resolve });
    router.queries.push({ id, query });
    router.openPoll?.complete();
    const timeoutMs = query.kind === "survey" ? SURVEY_TIMEOUT_MS : QUERY_TIMEOUT_MS;
    const answer = await withTimeout(promise, { clock: this.node.clock, timeoutMs });
    this.#pendingQueries.delete(id);
    this.#countQueries(router.caller, -1);
    return answer ? withAttributedChecks(answer.value, query, router) : null;
  }

  /** Changes the number of a caller's pending queries. */
  #countQueries(caller: string, change: number): void {
    const count = (this.#queryCounts.get(caller) ?? 0) + change;
    if (count === 0) this.#queryCounts.delete(caller);
    else this.#queryCounts.set(caller, count);
  }

  /** Returns the routers that have polled within `withinMs`, and forgets those that stopped long ago. */
  #seenWithin(withinMs: number): AttachedRouter[] {
    const nowMs = this.node.clock.nowMs();
    for (const [id, { lastPollMs }] of this.#routers) {
      if (nowMs - lastPollMs > FORGOTTEN_MS) this.#routers.delete(id);
    }
    if (this.#isStopped) return [];
    return [...this.#routers.values()].filter(({ lastPollMs }) => nowMs - lastPollMs <= withinMs);
  }

  /** Records a poll's report, and resolves the queries that it answers. */
  #record({ answers, ...poll }: RouterPoll, caller: string, host: string): AttachedRouter {
    // The key includes the caller, so that one token cannot impersonate another token's router.
    const key = `${caller} ${poll.router}`;
    const existing = this.#routers.get(key);
    if (!existing) this.#requireCapacityFor(caller);

    const router = existing ?? { caller, host, poll, lastPollMs: 0, queries: [], openPoll: null };
    const isChanged = !existing || JSON.stringify(existing.poll.report) !== JSON.stringify(poll.report);
    // A router's requests run concurrently, so they may arrive out of order.
    if (poll.sequence > router.poll.sequence) router.poll = poll;
    router.lastPollMs = this.node.clock.nowMs();
    this.#routers.set(key, router);

    for (const { id, answer } of answers) {
      const pending = this.#pendingQueries.get(id);
      // Ignore an answer that is late, or from another router than the one asked. A router keeps one record, which is
      // updated in place, so records can be compared by identity.
      if (pending?.router === router) pending.resolve(answer);
    }
    if (isChanged) this.node.onReport();
    return router;
  }

  #requireCapacityFor(caller: string): void {
    const count = this.#seenWithin(FORGOTTEN_MS).filter((router) => router.caller === caller).length;
    if (count >= MAX_ROUTERS) {
      throw new Problem("busy", `Too many routers are using this token on this node (limit ${MAX_ROUTERS})`);
    }
  }

  #currentRoutes(): Pick<RouterUpdate, "version" | "routes"> {
    return encodeRoutes(this.source.routes({ isStandalone: true }), this.node.describe());
  }
}
