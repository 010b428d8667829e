/**
 * A node's side of standalone routers. Each router long-polls every node. The node responds when the routes change, or
 * when it has a query about the router's sessions.
 *
 * @module
 */
import { createHash } from "node:crypto";
import { type Clock, withTimeout } from "../../base/mod.ts";
import type { RouterReport } from "../../pg/policy/mod.ts";
import type { RouterLevel } from "../ha/feature_level.ts";
import { Problem } from "../platform/http/problem.ts";
import type { HbaCheckSettings } from "./data_path/hba_check.ts";
import { MAX_SURVEY_MS, mergeSessionAnswers, type SessionAnswer, type SessionQuery } from "./data_path/questions.ts";
import type { RoutingTable } from "./data_path/route_table.ts";
import type { RouteSource } from "./router.ts";
import type { RouterPoll } from "./schemas.ts";

/** The cluster's members, from which a standalone router learns which nodes to poll. */
export interface RouterMembership {
  /** The log index of the member list; 0 unless the node knows that it is committed. */
  readonly index: number;
  readonly incarnations: readonly number[];
  /** The API of each database node, as `HOST:PORT`. */
  readonly apis: readonly string[];
}

/** What a standalone router must know besides its table. None of it is secret. */
export interface ClusterDescription {
  /** The incarnation of the node that responds. */
  readonly sender: number;
  readonly membership: RouterMembership;
  readonly access: HbaCheckSettings;
  /** The CA of PostgreSQL's certificates, as PEM; null without TLS. */
  readonly authority: string | null;
  readonly electionTimeoutMs: number;
  /** Grows with each phase of each epoch. */
  readonly progress: number;
  readonly hasLeader: boolean;
}

/** The routes in their wire format. */
export interface SentRoutes extends ClusterDescription {
  readonly table: RoutingTable;
  readonly hba: readonly (readonly [number, string])[];
}

interface NumberedQuery {
  readonly id: number;
  readonly query: SessionQuery;
}

/** The response to a poll. */
export interface RouterUpdate {
  /** A hash of the routes. */
  readonly version: string;
  /** A random ID of the node's process, and the number of this answer in it. */
  readonly boot: string;
  readonly sequence: number;
  readonly routes: SentRoutes;
  readonly queries: readonly NumberedQuery[];
}

/** How long a long poll stays open if nothing changes. */
export const POLL_MS = 1000;
/** A router that has sent no request for this long gets no queries. */
const ABSENT_MS = 2 * POLL_MS;
/** After this time no planned stop waits for it. The other routers must still have time to hold their sessions then. */
const FORGOTTEN_MS = 5 * POLL_MS;
const QUERY_TIMEOUT_MS = 3500;
const SURVEY_TIMEOUT_MS = MAX_SURVEY_MS + 500;
const MAX_ROUTERS = 256;
const MAX_QUERIES = 1000;

/** What a node remembers of one standalone router. */
interface AttachedRouter {
  readonly caller: string;
  poll: Omit<RouterPoll, "answers">;
  lastPollMs: number;
  /** The queries to deliver with the next response. */
  readonly queries: NumberedQuery[];
  /** Ends the open long poll; null if there is none. */
  wake: (() => void) | null;
  /** The version of the routes with which that request came. */
  version: string;
}

/** Masks the LDAP and RADIUS passwords in pg_hba rules. A router does not need them. */
function withoutSecrets(rules: string): string {
  return rules.replaceAll(/(?:"[^"\n]*"|\S)+/g, (word) => {
    const [option] = /\b(?:ldapbindpasswd|radiussecrets)=/.exec(word.replaceAll('"', "")) ?? [];
    return option ? `${option}hidden` : word;
  });
}

/** The standalone routers that poll this node. */
export class AttachedRouters {
  readonly #routers = new Map<string, AttachedRouter>();
  readonly #pendingQueries = new Map<
    number,
    { readonly router: AttachedRouter; resolve(answer: SessionAnswer): void }
  >();
  readonly #boot = crypto.randomUUID();
  #nextId = 1;
  #isStopped = false;

  /** `source` provides their routes, and answers their questions. */
  constructor(
    readonly source: RouteSource,
    private readonly node: { describe(): ClusterDescription; readonly clock: Clock; onReport(): void },
  ) {}

  /** Responds to a long poll as soon as there are new routes or queries. */
  async poll(poll: RouterPoll, caller = ""): Promise<RouterUpdate> {
    const router = this.#record(poll, caller);
    if (poll.confirm) await this.source.confirm();
    if (poll.version === this.#current().version && router.queries.length === 0) {
      const { promise, resolve } = Promise.withResolvers<void>();
      router.wake?.();
      router.wake = resolve;
      router.version = poll.version;
      await withTimeout(promise, { clock: this.node.clock, timeoutMs: POLL_MS });
      if (router.wake === resolve) router.wake = null;
    }
    return { ...this.#current(), boot: this.#boot, sequence: this.#nextId++, queries: router.queries.splice(0) };
  }

  /** Completes the long polls whose routes are outdated. Call it when the routes may have changed. */
  refreshRoutes(): void {
    const waiting = this.#active().filter(({ wake }) => wake);
    if (waiting.length === 0) return;
    const { version } = this.#current();
    for (const router of waiting) {
      if (router.version !== version) router.wake?.();
    }
  }

  /** Each router's progress towards a planned stop. */
  reports(): RouterReport[] {
    return this.#active(FORGOTTEN_MS).flatMap(({ poll }) => poll.report ?? []);
  }

  /** The highest feature level that each router supports. */
  levels(): RouterLevel[] {
    return this.#active(FORGOTTEN_MS).map(({ caller, poll }) => ({ caller, maxLevel: poll.levels.max }));
  }

  /** The first expiry among the certificates of the routers that follow this node; infinite without any. */
  certificateExpiryMs(): number {
    const followers = this.#active().filter(({ poll }) => poll.follows);
    return Math.min(...followers.flatMap(({ poll }) => poll.certificateExpiresAtMs ?? []));
  }

  /** Queries the sessions of the routers that follow this node. */
  async query(query: SessionQuery): Promise<SessionAnswer> {
    const followers = this.#active().filter(({ poll }) => poll.follows && poll.report);
    return mergeSessionAnswers(await Promise.all(followers.map((router) => this.#ask(router, query))));
  }

  /** Ends all long polls. The routers continue with the other nodes. */
  stop(): void {
    this.#isStopped = true;
    for (const { wake } of this.#routers.values()) wake?.();
  }

  async #ask(router: AttachedRouter, query: SessionQuery): Promise<SessionAnswer> {
    if (this.#pendingQueries.size >= MAX_QUERIES) {
      throw new Problem("busy", "Too many questions to routers are under way");
    }
    const { promise, resolve } = Promise.withResolvers<SessionAnswer>();
    const id = this.#nextId++;
    this.#pendingQueries.set(id, { router, resolve });
    router.queries.push({ id, query });
    router.wake?.();
    const timeoutMs = query.kind === "survey" ? SURVEY_TIMEOUT_MS : QUERY_TIMEOUT_MS;
    const answer = await withTimeout(promise, { clock: this.node.clock, timeoutMs });
    this.#pendingQueries.delete(id);
    if (answer) return answer.value;
    throw new Problem("conflict", "A router that runs alone does not answer");
  }

  /** Returns the routers that have polled within `withinMs`, and forgets those that stopped long ago. */
  #active(withinMs = ABSENT_MS): AttachedRouter[] {
    const nowMs = this.node.clock.nowMs();
    for (const [id, { lastPollMs }] of this.#routers) {
      if (nowMs - lastPollMs > FORGOTTEN_MS) this.#routers.delete(id);
    }
    return this.#isStopped
      ? []
      : [...this.#routers.values()].filter(({ lastPollMs }) => nowMs - lastPollMs <= withinMs);
  }

  /** Records a poll's report, and resolves the queries that it answers. */
  #record({ answers, ...poll }: RouterPoll, caller: string): AttachedRouter {
    const key = `${caller} ${poll.router}`;
    const existing = this.#routers.get(key);
    if (!existing && this.#active(FORGOTTEN_MS).filter((router) => router.caller === caller).length >= MAX_ROUTERS) {
      throw new Problem("busy", `This node serves ${MAX_ROUTERS} routers with this token already`);
    }

    const router = existing ?? { caller, poll, lastPollMs: 0, queries: [], wake: null, version: "" };
    const isChanged = !existing || JSON.stringify(existing.poll.report) !== JSON.stringify(poll.report);
    // A router's requests run concurrently, so they may arrive out of order.
    if (poll.sequence > router.poll.sequence) router.poll = poll;
    router.lastPollMs = this.node.clock.nowMs();
    this.#routers.set(key, router);

    for (const { id, answer } of answers) {
      const pending = this.#pendingQueries.get(id);
      if (pending?.router === router) pending.resolve(answer);
    }
    if (isChanged) this.node.onReport();
    return router;
  }

  #current(): Pick<RouterUpdate, "version" | "routes"> {
    const { table, hba } = this.source.routes();
    const description = this.node.describe();
    const routes: SentRoutes = {
      ...description,
      access: { ...description.access, hba: withoutSecrets(description.access.hba) },
      table,
      hba: [...hba].map(([version, text]) => [version, withoutSecrets(text)]),
    };
    return { version: createHash("sha256").update(JSON.stringify(routes)).digest("base64"), routes };
  }
}
