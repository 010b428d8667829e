/**
 * A standalone router's source of routes. It long-polls every node, so that each knows its progress towards a planned
 * stop, and follows the routes of the node that is furthest ahead. attached_routers.ts is the nodes' side.
 *
 * Nodes are compared by `routes.progress`, a number that grows with each step of each change of primary.
 *
 * New sessions depend on no single node. If the followed node fails to confirm its routes, for whatever reason, or has
 * no answer to a question, others are asked.
 *
 * @module
 */
import { pause, present, Scope, withTimeout } from "../../../base/mod.ts";
import type { RouterReport } from "../../../pg/policy/mod.ts";
import { logAtDebug, logger } from "../../platform/observe/logger.ts";
import { LEVELS } from "../../platform/state/level.ts";
import type { LoopQuestion, SessionAnswer, SessionQuery } from "../data_path/questions.ts";
import type { RouterOutage } from "../data_path/route_table.ts";
import {
  type NumberedQuery,
  POLL_MS,
  type RouterMembership,
  type RouterUpdate,
  type SentRoutes,
} from "../router_update.ts";
import type { RouterPoll } from "../schemas.ts";
import type { SelfTestJson } from "../self_test/schemas.ts";
import { stretchedIntervalMs } from "../self_test/tester.ts";
import { describeFailure, NodeClient, type NodeClientOptions } from "./node_client.ts";
import { type KnownNodes, NodeDirectory } from "./node_directory.ts";
import { explainOutage } from "./outage.ts";

interface RemoteRoutesOptions extends NodeClientOptions {
  /** The URLs of some nodes' APIs. The others are learnt from them. */
  readonly apis: readonly string[];
  /** What an earlier run has learnt. It replaces `apis`. */
  readonly known?: KnownNodes | undefined;
  /** The router's state, sent with each poll; null until it has started. */
  report(): RouterReport | null;
  selfTest(): SelfTestJson;
  /** The standbys that the router cannot connect to, sent with each poll. */
  unreachableStandbys?(): RouterPoll["unreachableStandbys"];
  /** What the cluster's status shows of the router, sent with each poll. */
  describe(): Pick<RouterPoll, "release" | "sessions">;
  /** Answers a node's query about the router's sessions. */
  query(query: SessionQuery): Promise<SessionAnswer>;
  /** Called after each response or failed poll, since the routes may have changed. */
  onChange(): void;
}

const RETRY_MS = 200;
/** A node answers within {@linkcode POLL_MS}. One that takes this long counts as frozen. */
const POLL_TIMEOUT_MS = 2 * POLL_MS;
/** A node that is slower misses the goodbye, so that it does not delay a restart. */
const GOODBYE_TIMEOUT_MS = 1000;
/** A question may wait for a standby's replay, for the node's `wait_timeout`. */
const QUESTION_TIMEOUT_MS = 15_000;
/**
 * How long the followed node is the only one asked for a confirmation, in election timeouts. The lease lasts one
 * election timeout from the first request, so another node's confirmation must arrive well before that.
 */
const CONFIRM_ALONE_TIMEOUTS = 1 / 3;
/** How long routes are kept although all nodes that answer are behind them. Only a restored cluster stays behind. */
const BEHIND_MS = 5000;
/** How often a router without routes says why. */
const WARNING_INTERVAL_MS = 30_000;
/** How many different failures of a node are logged until it responds again. */
const MAX_LOGGED_ERRORS = 8;

const LOG = logger("router");

/** The router's view of one node. */
interface NodeLink {
  readonly url: string;
  readonly scope: Scope;
  readonly client: NodeClient;
  /** The newest response; null while the node is unreachable. */
  update: RouterUpdate | null;
  /** Why the last poll failed; null if it succeeded. */
  lastError: string | null;
  /** The failures that were logged for this node alone, since its last successful poll. */
  readonly loggedErrors: Set<string>;
  /** The incarnation of the first node that responded here. A removed node must not be able to claim another. */
  sender?: number;
}

/** Whether `a` is a strictly better source of routes than `b`: reachable, further ahead, or better connected. */
function isBetterSource(a: NodeLink, b: NodeLink): boolean {
  if (!a.update) return false;
  if (!b.update) return true;
  const [ofA, ofB] = [a.update.routes, b.update.routes];
  if (ofA.progress !== ofB.progress) return ofA.progress > ofB.progress;
  if (ofA.hasLeader !== ofB.hasLeader) return ofA.hasLeader;
  // A node that is cut off from a new primary has the current state, but no report that it accepts connections.
  if (hasPrimary(ofA) !== hasPrimary(ofB)) return hasPrimary(ofA);
  return rankAuthority(ofA) > rankAuthority(ofB);
}

/** With a missing or wrong CA from its node, the router could verify no server. A higher rank is better. */
function rankAuthority({ authority, isAuthorityDoubtful }: SentRoutes): number {
  if (authority === "") return 0;
  return isAuthorityDoubtful ? 1 : 2;
}

function hasPrimary({ table }: SentRoutes): boolean {
  return table.primary !== null;
}

/** Polls the nodes from its construction until it is disposed of. */
export class RemoteRoutes {
  /** Reported to the nodes, whose health checks warn of it. */
  certificateExpiresAtMs: number | undefined;
  readonly #id = crypto.randomUUID();
  readonly #links = new Map<string, NodeLink>();
  readonly #scope = new Scope();
  /** The node whose routes are used; null while none offers acceptable ones. */
  #followed: NodeLink | null = null;
  #routes: SentRoutes | null = null;
  /** Since when all nodes that answer are behind the routes; null while they are not. */
  #behindSinceMs: number | null = null;
  #nextWarningMs = -Infinity;
  #sequence = 0;
  readonly #directory: NodeDirectory;

  constructor(private readonly options: RemoteRoutesOptions) {
    this.#directory = new NodeDirectory(
      options.known ?? { seeds: options.apis },
      (url) => this.#links.get(url)?.sender,
    );
    const { protocol } = new URL(present(options.apis[0], "a node's URL"));
    for (const url of this.#directory.urls(protocol)) this.#addLink(url);
  }

  get knownNodes(): KnownNodes {
    return this.#directory.known;
  }

  /** The last routes and what came with them; null before the first, and while the router is refused. */
  get latest(): SentRoutes | null {
    return this.#routes;
  }

  /** The interval between self-tests, which grows with the number of routers. */
  get selfTestIntervalMs(): number {
    return stretchedIntervalMs(this.#followed?.update?.routerCount ?? 1);
  }

  /** What it means at present if no node confirms the routes. */
  get outage(): RouterOutage {
    const nodes = [...this.#links.values()].map(({ url, update, lastError }) => ({
      url,
      isResponding: update !== null,
      lastError,
    }));
    return explainOutage(nodes);
  }

  /**
   * A confirmation vouches only for the routes of the node that gave it: another node's may be older, or those of a
   * cluster that a restore has replaced. So this resolves only if the router then follows the confirming node.
   */
  async confirm(): Promise<void> {
    const confirming = await this.#findConfirmingNode();
    this.#chooseNode(confirming);
    if (this.#followed !== confirming) throw new Error("The node that reached a quorum has outdated routes");
  }

  async answer(question: LoopQuestion): Promise<string | null> {
    // The followed node may have stopped just now, or be cut off from the node that knows the answer.
    // Links are compared by their sender, because `--api` may name a node differently than it advertises itself.
    const other = this.#reachableLinks().find(({ sender }) => sender !== this.#followed?.sender);
    for (const link of [this.#followed, other]) {
      if (!link) continue;
      const reply = await link.client.post<{ answer: string | null }>("ask", question, QUESTION_TIMEOUT_MS).catch(
        logAtDebug("A request to a node failed"),
      );
      const answer = reply?.answer ?? null;
      if (answer !== null) return answer;
    }
    return null;
  }

  /** Reports the router's progress to all nodes at once. */
  sendReport(): void {
    for (const link of this.#reachableLinks()) this.#send(link, {});
  }

  /** Stops polling, and then says goodbye, so that the nodes do not report the router as lost. */
  async [Symbol.asyncDispose](): Promise<void> {
    const urls = this.#reachableLinks().map(({ url }) => url);
    await this.#scope.close();
    await Promise.all(urls.map((url) => this.#sayGoodbye(url)));
  }

  /** A node of an older release takes this for the poll of a router that does not listen. */
  async #sayGoodbye(url: string): Promise<void> {
    const poll: RouterPoll = {
      router: this.#id,
      levels: LEVELS,
      sequence: ++this.#sequence,
      version: "",
      confirm: false,
      follows: false,
      report: null,
      answers: [],
      goodbye: true,
    };
    // The link's own client has ended with its scope.
    const client = new NodeClient(url, this.options, new AbortController().signal);
    await client.post("poll", poll, GOODBYE_TIMEOUT_MS).catch(logAtDebug("Could not say goodbye to a node"));
    client.disconnect();
  }

  #reachableLinks(): NodeLink[] {
    return [...this.#links.values()].filter(({ update }) => update !== null);
  }

  /** Asks the followed node for a confirmation, and all nodes once it has failed or is late. Returns the first. */
  async #findConfirmingNode(): Promise<NodeLink> {
    const followed = this.#followed;
    if (!followed?.update) throw new Error("The router cannot reach any node");
    const timeoutMs = CONFIRM_ALONE_TIMEOUTS * followed.update.routes.electionTimeoutMs;

    const firstRequest = this.#requestConfirmation(followed);
    const firstOutcome = firstRequest.catch(logAtDebug("The followed node could not confirm its routes"));
    const inTime = await withTimeout(firstOutcome, { clock: this.options.clock, timeoutMs });
    if (inTime?.value) return followed;

    return await Promise.any([firstRequest, ...this.#reachableLinks().map((link) => this.#requestConfirmation(link))]);
  }

  /** Resolves once a node has confirmed its routes with a quorum. Rejects if the router would not follow them. */
  async #requestConfirmation(link: NodeLink): Promise<NodeLink> {
    await this.#exchange(link, { confirm: true });
    const hasBetterSource = this.#reachableLinks().some((other) => isBetterSource(other, link));
    if (hasBetterSource) throw new Error("Another node has better routes than the one that reached a quorum");
    return link;
  }

  #addLink(url: string): void {
    if (this.#links.has(url) || this.#scope.signal.aborted) return;
    const scope = new Scope(this.#scope.signal);
    const client = new NodeClient(url, this.options, scope.signal);
    const link: NodeLink = { url, scope, client, update: null, lastError: null, loggedErrors: new Set() };
    this.#links.set(url, link);
    this.#scope.spawn(() => this.#keepPolling(link));
  }

  async #keepPolling(link: NodeLink): Promise<void> {
    const { signal } = link.scope;
    while (!signal.aborted) {
      try {
        await this.#exchange(link, { version: link.update?.version ?? "" });
        link.lastError = null;
        link.loggedErrors.clear();
      } catch (error) {
        link.update = null;
        if (signal.aborted) break;
        // The connection may lead to an address that the node no longer has.
        link.client.disconnect();
        this.#logFailure(link, error);
        this.#chooseNode();
        await pause(this.options.clock, RETRY_MS, signal);
      }
    }
    link.client.disconnect();
  }

  #logFailure(link: NodeLink, error: unknown): void {
    const why = describeFailure(error);
    const isNew = !link.loggedErrors.has(why) && link.loggedErrors.size < MAX_LOGGED_ERRORS;
    if (this.#routes && isNew) {
      link.loggedErrors.add(why);
      LOG.warning("router_routes_failed", "Could not fetch routes from a node", { url: link.url, reason: why });
    }
    link.lastError = why;

    if (!this.#routes) this.#logAllFailures();
  }

  /** Says why the router has no routes, once every node has failed. */
  #logAllFailures(): void {
    const links = [...this.#links.values()];
    const nowMs = this.options.clock.nowMs();
    if (nowMs < this.#nextWarningMs || links.some(({ lastError }) => lastError === null)) return;
    this.#nextWarningMs = nowMs + WARNING_INTERVAL_MS;
    for (const { url, lastError } of links) {
      LOG.warning("router_waiting_for_routes", "Waiting for routes from a node", { url, reason: lastError });
    }
  }

  /** Sends a request without a retry. The next poll repeats a lost report, and a lost answer times out on the node. */
  #send(link: NodeLink, part: Partial<RouterPoll>): void {
    this.#scope.spawn(() => this.#exchange(link, part).catch(logAtDebug("Could not send router status to a node")));
  }

  /** Sends one poll, and applies the response. It blocks only if `part` has the node's current `version`. */
  async #exchange(link: NodeLink, part: Partial<RouterPoll>): Promise<void> {
    const poll: RouterPoll = {
      router: this.#id,
      levels: LEVELS,
      apiHost: link.client.directHost,
      sequence: ++this.#sequence,
      version: "",
      confirm: false,
      follows: link === this.#followed,
      report: this.options.report(),
      selfTest: this.options.selfTest(),
      certificateExpiresAtMs: this.certificateExpiresAtMs,
      unreachableStandbys: this.options.unreachableStandbys?.(),
      answers: [],
      ...this.options.describe(),
      ...part,
    };
    const update = await link.client.post<RouterUpdate>("poll", poll, POLL_TIMEOUT_MS);
    link.scope.signal.throwIfAborted();
    link.sender ??= update.routes.sender;

    // Requests run concurrently, so their responses may arrive out of order. Sequence numbers are comparable only
    // within one process of the node, which `boot` identifies.
    const isOld = link.update?.boot === update.boot && link.update.sequence > update.sequence;
    if (!isOld) {
      link.update = update;
      this.#learnMembers(link, update.routes.membership);
    }
    for (const query of update.queries) {
      this.#scope.spawn(() =>
        this.#answerQuery(link, query).catch(logAtDebug("Could not respond to a node's request"))
      );
    }
    this.#chooseNode();
  }

  async #answerQuery(link: NodeLink, { id, query }: NumberedQuery): Promise<void> {
    const answer = await this.options.query(query);
    this.#send(link, { answers: [{ id, answer }] });
  }

  /**
   * Decides which node to follow: the preferred one, unless another is better. By default it keeps its node, because
   * the nodes learn of a planned stop at different moments.
   */
  #chooseNode(preferred = this.#followed): void {
    const links = [...this.#links.values()];
    const previous = this.#followed;
    let best = preferred ?? present(links[0], "a node");
    for (const link of links) {
      if (isBetterSource(link, best)) best = link;
    }

    const routes = best.update?.routes;
    const isBehind = this.#trackLag(routes);
    if (routes && !isBehind) {
      this.#followed = best;
      this.#routes = routes;
    } else {
      this.#followed = null;
      // The last routes are kept during an outage. Only a refusal by the cluster discards them.
      if (!routes && this.#isRefused()) this.#routes = null;
    }

    if (this.#followed !== previous) this.sendReport();
    this.options.onChange();
  }

  /** Returns whether the best routes on offer must be ignored, because they are older than the current ones. */
  #trackLag(offered: SentRoutes | undefined): boolean {
    const current = this.#routes;
    if (!offered || !current || offered.progress >= current.progress) {
      this.#behindSinceMs = null;
      return false;
    }
    if (offered.progress === 0) {
      // The node has just started and has no routes yet. It is ignored however long that takes.
      this.#behindSinceMs = null;
      return true;
    }
    // A lagging node soon catches up. If the lag persists, the cluster was restored, and its routes are accepted.
    const nowMs = this.options.clock.nowMs();
    this.#behindSinceMs ??= nowMs;
    return nowMs - this.#behindSinceMs < BEHIND_MS;
  }

  /** Whether most members refuse the router. Other links do not count: they may be to nodes that were replaced. */
  #isRefused(): boolean {
    const refusing = [...this.#links.values()].filter(({ client }) => client.isRefusing);
    return this.#directory.isMajority(refusing.map(({ url }) => url));
  }

  /** Adds and removes links according to a node's member list. */
  #learnMembers(from: NodeLink, next: RouterMembership): void {
    if (!this.#directory.isNewer(next, { isFromFollowed: from === this.#followed })) return;
    this.#directory.update(next);

    const urls = this.#directory.urls(new URL(from.url).protocol);
    for (const url of urls) this.#addLink(url);
    for (const link of this.#links.values()) {
      if (urls.includes(link.url)) continue;
      link.scope.abort();
      link.update = null;
      this.#links.delete(link.url);
    }
  }
}
