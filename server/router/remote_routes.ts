import { type Clock, messageOf, pause, present, Scope, withDeadline } from "../../base/mod.ts";
import type { RouterReport } from "../../pg/policy/mod.ts";
import { createDirectClient, fallbackProxyFor } from "../../raft/transport/mod.ts";
import { logAtDebug, logger } from "../platform/observe/logger.ts";
import { LEVELS } from "../platform/state/level.ts";
import { POLL_MS, type RouterMembership, type RouterUpdate, type SentRoutes } from "./attached_routers.ts";
import type { SessionQuery } from "./data_path/loop/messages.ts";
import { EMPTY_ROUTING_TABLE, type Routes } from "./data_path/route_table.ts";
import type { RouteSource } from "./router.ts";
import type { LoopQuestion, RouterPoll, SessionAnswer } from "./schemas.ts";

interface RemoteRoutesOptions {
  /** The URLs of some nodes' APIs. The others are learnt from them. */
  readonly apis: readonly string[];
  readonly clock: Clock;
  /** The authorities of the APIs' certificates, as PEM. Read for each new connection, so that they can be replaced. */
  authorities(): string[];
  /** Read for each request, so that the token can be replaced. */
  token(): string;
  /** Reads the token's file now. */
  rereadToken(): Promise<string>;
  report(): RouterReport | null;
  query(query: SessionQuery): Promise<SessionAnswer>;
  onChange(): void;
}

const RETRY_MS = 200;
/** A node answers within {@linkcode POLL_MS}. One that takes this long counts as frozen. */
const POLL_TIMEOUT_MS = 2 * POLL_MS;
/** A question may wait for a standby's replay, for the node's `wait_timeout`. */
const QUESTION_TIMEOUT_MS = 15_000;
/** How long routes are kept although all nodes that answer are behind them. Only a restored cluster stays behind. */
const BEHIND_MS = 5000;
/** How often a router without routes says why. */
const WAIT_LINE_MS = 30_000;
/** The statuses for a wrong token, and for a version that does not fit the cluster's feature level. */
const REFUSED = [401, 403, 412];

const LOG = logger("router");

interface NodeLink {
  readonly url: string;
  readonly scope: Scope;
  /** Dropped after a failure: it would keep its connection to an address that the node no longer has. */
  client: Deno.HttpClient | null;
  /** The newest answer; null while the node does not answer. */
  update: RouterUpdate | null;
  isRefusing: boolean;
  lastError: string;
  /** Whether the client was created while DNS failed. */
  isRelayed?: boolean;
  /** The CAs that the client trusts. */
  trusted?: string;
  /** The incarnation of the first node that responded here. A removed node must not be able to claim another. */
  sender?: number;
}

function dropClient(link: NodeLink): void {
  link.client?.close();
  link.client = null;
}

/** The routes of a standalone router. It reports to all nodes, and follows the routes of one. */
export class RemoteRoutes implements RouteSource {
  /** Reported to the nodes, whose health checks warn of it. */
  certificateExpiresAtMs: number | undefined;
  readonly #id = crypto.randomUUID();
  readonly #links = new Map<string, NodeLink>();
  readonly #scope = new Scope();
  #followed: NodeLink | null = null;
  #routes: SentRoutes | null = null;
  /** Since when all nodes that answer are behind the routes; null while they are not. */
  #behindSinceMs: number | null = null;
  #nextWaitLineMs = -Infinity;
  #sequence = 0;
  /** The newest member list that any node has sent. */
  #membership: RouterMembership = { index: 0, incarnations: [], apis: [] };
  /** The URLs of `--api` that are still in use. */
  #seeds: readonly string[];

  constructor(private readonly options: RemoteRoutesOptions) {
    this.#seeds = options.apis;
    for (const url of options.apis) this.#link(url);
  }

  /** The last routes and what came with them; null before the first, and while the router is refused. */
  get sent(): SentRoutes | null {
    return this.#routes;
  }

  routes(): Routes {
    const table = this.#routes?.table ??
      { ...EMPTY_ROUTING_TABLE, isRejected: true as const, why: "The cluster refuses this router's token or version" };
    return { table, hba: new Map(this.#routes?.hba) };
  }

  async confirm(): Promise<void> {
    if (!this.#followed) throw new Error("No node answers");
    await this.#exchange(this.#followed, { confirm: true });
  }

  async answer(question: LoopQuestion): Promise<string | null> {
    // The followed node may have stopped just now.
    const others = [...this.#links.values()].filter((one) => one.update && one !== this.#followed);
    for (const link of [this.#followed, others[0]]) {
      const reply = link &&
        await this.#post<{ answer: string | null }>(link, "ask", question, QUESTION_TIMEOUT_MS).catch(() => null);
      if (reply) return reply.answer;
    }
    return null;
  }

  /** Reports the router's progress to all nodes at once. */
  sendReport(): void {
    for (const link of this.#links.values()) {
      if (link.update) this.#send(link, {});
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#scope.close();
  }

  #link(url: string): void {
    if (this.#links.has(url) || this.#scope.signal.aborted) return;
    const link = {
      url,
      scope: new Scope(this.#scope.signal),
      client: null,
      update: null,
      isRefusing: false,
      lastError: "",
    };
    this.#links.set(url, link);
    this.#scope.spawn(() => this.#follow(link));
  }

  async #follow(link: NodeLink): Promise<void> {
    const { signal } = link.scope;
    while (!signal.aborted) {
      try {
        await this.#exchange(link, { version: link.update?.version ?? "" });
        link.lastError = "";
      } catch (error) {
        link.update = null;
        if (signal.aborted) break;
        dropClient(link);
        this.#logFailure(link, error);
        this.#choose();
        await pause(this.options.clock, RETRY_MS, signal);
      }
    }
    dropClient(link);
  }

  #logFailure(link: NodeLink, error: unknown): void {
    // The end of the text has the cause. Its beginning has a local port, which differs each time.
    const why = messageOf(error instanceof TypeError && error.cause || error).replace(
      /^error sending request.*?\): /,
      "",
    );
    if (this.#routes && link.lastError !== why) LOG.warning(`The node at ${link.url} gives no routes: ${why}`);
    link.lastError = why;
    const [links, nowMs] = [[...this.#links.values()], this.options.clock.nowMs()];
    if (this.#routes || nowMs < this.#nextWaitLineMs || links.some(({ lastError }) => lastError === "")) return;
    this.#nextWaitLineMs = nowMs + WAIT_LINE_MS;
    const causes = [...Map.groupBy(links, ({ lastError }) => lastError)].map(([cause, same]) =>
      `${same.map(({ url }) => url).join(", ")}: ${cause}`
    );
    LOG.warning(`The router waits for a node that gives it routes; ${causes.join("; ")}`);
  }

  /** A lost report is repeated by the next request, and a lost answer ends in the node's timeout. */
  #send(link: NodeLink, part: Partial<RouterPoll>): void {
    this.#scope.spawn(() => this.#exchange(link, part).catch(logAtDebug("A report did not reach a node")));
  }

  async #exchange(link: NodeLink, part: Partial<RouterPoll>): Promise<void> {
    const poll: RouterPoll = {
      router: this.#id,
      levels: LEVELS,
      sequence: ++this.#sequence,
      version: "",
      confirm: false,
      follows: link === this.#followed,
      report: this.options.report(),
      certificateExpiresAtMs: this.certificateExpiresAtMs,
      answers: [],
      ...part,
    };
    const update = await this.#post<RouterUpdate>(link, "poll", poll, POLL_TIMEOUT_MS);
    link.scope.signal.throwIfAborted();
    link.sender ??= update.routes.sender;
    const isOld = link.update?.boot === update.boot && link.update.sequence > update.sequence;
    if (!isOld) {
      link.update = update;
      this.#learnMembers(link, update.routes.membership);
    }
    for (const { id, query } of update.queries) {
      this.#scope.spawn(() =>
        this.options.query(query).then((answer) => this.#send(link, { answers: [{ id, answer }] })).catch(
          logAtDebug("A node's query got no answer"),
        )
      );
    }
    this.#choose();
  }

  async #post<T>(link: NodeLink, path: string, body: unknown, timeoutMs: number): Promise<T> {
    const { clock, authorities, rereadToken } = this.options;
    const token = this.options.token();
    const proxy = await fallbackProxyFor(new URL(link.url).hostname);
    link.scope.signal.throwIfAborted();
    const trusted = authorities().join();
    if (link.isRelayed !== (proxy !== null) || link.trusted !== trusted) dropClient(link);
    link.trusted = trusted;
    link.isRelayed = proxy !== null;
    const client = link.client ??= proxy
      ? createDirectClient({ caCerts: authorities(), proxy })
      : Deno.createHttpClient({ caCerts: authorities() });
    return await withDeadline(clock, timeoutMs, link.scope.signal, async (signal) => {
      const response = await fetch(`${link.url}/v1/routers/${path}`, {
        method: "POST",
        headers: { authorization: `Bearer ${token}`, "content-type": "application/json" },
        body: JSON.stringify(body),
        client,
        signal,
      });
      // A token is often revoked right after it was replaced.
      link.isRefusing = REFUSED.includes(response.status) && token === await rereadToken().catch(() => token);
      const json = await response.json();
      if (response.ok) return json;
      throw new Error(json.detail ?? `Status ${response.status}`);
    });
  }

  /**
   * Sticks with a node until another is further ahead, because the nodes learn of a planned stop at different moments.
   */
  #choose(): void {
    const rank = ({ update }: NodeLink): number => update ? 2 * update.routes.progress + +update.routes.hasLeader : -1;
    const links = [...this.#links.values()];
    const former = this.#followed;
    const best = links.reduce(
      (one, other) => rank(other) > rank(one) ? other : one,
      former ?? present(links[0], "a node"),
    );
    const routes = best.update?.routes;
    const nowMs = this.options.clock.nowMs();
    const isOlder = !!routes && routes.progress < (this.#routes?.progress ?? 0);
    // A node that has just started has no routes yet, however long that takes.
    this.#behindSinceMs = isOlder && routes.progress > 0 ? this.#behindSinceMs ?? nowMs : null;
    const isBehind = isOlder && nowMs - (this.#behindSinceMs ?? nowMs) < BEHIND_MS;
    this.#followed = routes && !isBehind ? best : null;
    if (routes && !isBehind) this.#routes = routes;
    else if (!routes && this.#isRefused()) this.#routes = null;
    if (this.#followed !== former) this.sendReport();
    this.options.onChange();
  }

  /** Whether most members refuse the router. Other links do not count: they may be to nodes that were replaced. */
  #isRefused(): boolean {
    const { apis } = this.#membership;
    const refusing = [...this.#links.values()].filter(({ isRefusing }) => isRefusing);
    return apis.filter((api) => refusing.some(({ url }) => url.endsWith(`//${api}`))).length > apis.length / 2;
  }

  /**
   * Links to the members, and to nothing else that may be a removed one. Any node can report a removal, because the
   * followed node may be the removed one. An older list never undoes it.
   */
  #learnMembers(from: NodeLink, next: RouterMembership): void {
    if (next.apis.length === 0) return;
    const known = this.#membership;
    const isMember = (incarnation = 0): boolean => next.incarnations.includes(incarnation);
    // A restored cluster has other members, and its log starts again.
    const isSameCluster = known.incarnations.some(isMember);
    const isComparable = isSameCluster && next.index !== known.index;
    const isNewer = isComparable ? next.index > known.index : from === this.#followed;
    if (!isNewer) return;
    this.#membership = next;
    if (isSameCluster && !known.incarnations.every(isMember)) {
      // `--api` may have another name for the removed node than the one that it advertised.
      this.#seeds = this.#seeds.filter((url) => isMember(this.#links.get(url)?.sender));
    }
    const { protocol } = new URL(from.url);
    const urls = [...this.#seeds, ...next.apis.map((api) => `${protocol}//${api}`)];
    for (const url of urls) this.#link(url);
    for (const link of this.#links.values()) {
      if (urls.includes(link.url)) continue;
      link.scope.abort();
      link.update = null;
      this.#links.delete(link.url);
    }
  }
}
