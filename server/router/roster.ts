/**
 * Which standalone routers a cluster has, for its status. Nothing here affects routing, and nothing is replicated.
 *
 * Each node keeps a roster of the routers that poll it, and sends an extract to the other nodes with its measurements.
 * Every node merges all extracts, so a router that reaches only some nodes is shown by all.
 *
 * A router is *in contact* while it polls any node. It has *left* if it said goodbye, or if another router took its
 * place. Otherwise it is *lost*, and is shown as such for some minutes.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import type { Clock } from "../../base/mod.ts";
import {
  hasTrouble,
  type LastTestJson,
  ROUTER_TROUBLES,
  type RoutersJson,
  type StandaloneRouterJson,
} from "../status/router_schemas.ts";
import { FORGOTTEN_MS } from "./router_update.ts";
import type { RouterPoll } from "./schemas.ts";
import type { SelfTestJson } from "./self_test/schemas.ts";
import { safeCount, safeText, safeVersion } from "./untrusted.ts";

/** How long a lost router is shown. */
export const LOST_MS = 10 * 60_000;
/** A goodbye is remembered for longer, because it must outlast the entry of a node that has missed it. */
const REMEMBERED_MS = LOST_MS + 60_000;
/** For how long a router may run beside the one that replaces it. */
const REPLACEMENT_OVERLAP_MS = 30_000;
/** For each token. It exceeds the number of routers that may poll with one, so only former ones are evicted. */
const MAX_ENTRIES = 512;
/** With the IDs, this fills about half of a note between nodes. It is enough for a hundred routers without errors. */
const MAX_LISTED_BYTES = 26 * 1024;
const MAX_UNLISTED_IDS = 600;
const ID_LENGTH = 8;
const MAX_TEST_AGE_MS = 365 * 86_400_000;

/** A router as one node has last heard it. */
interface ListedRouter extends StandaloneRouterJson {
  /** The number of that poll. It tells which node's report is the newest. */
  readonly sequence: number;
}

/** What a node knows first-hand of standalone routers. Nodes send it to each other as JSON. */
export interface RosterExtract {
  /** Routers that are in contact with the node, or that it has lost. */
  readonly listed: readonly ListedRouter[];
  readonly tokens: readonly {
    readonly name: string;
    /** The routers that are in contact, whether or not they are listed. */
    readonly routers: number;
    readonly sessions: number;
    /** The routers that are neither listed nor lost. It keeps another node's entry from counting as a loss. */
    readonly unlistedIds: readonly string[];
  }[];
}

interface RosterEntry {
  readonly router: ListedRouter;
  readonly lastPollMs: number;
  readonly hasLeft: boolean;
  /** When another router last started with the same token and address. */
  readonly successorSinceMs: number;
}

/** The standalone routers that poll this node, or did so in the last minutes. */
export class RouterRoster {
  /** By token and ID, so that one token can neither impersonate nor evict another token's router. */
  readonly #tokens = new Map<string, Map<string, RosterEntry>>();

  /** @param onChange Called when a router arrives or leaves, and when the state of its self-tests changes. */
  constructor(private readonly clock: Pick<Clock, "nowMs">, private readonly onChange: () => void) {}

  /** Records a poll. `token` and `address` are what the node has seen for itself. */
  record(poll: Omit<RouterPoll, "answers">, token: string, address: string): void {
    const nowMs = this.clock.nowMs();
    const entries = this.#tokens.get(token) ?? new Map<string, RosterEntry>();
    this.#tokens.set(token, entries);
    // Whoever knows a router's own ID and token can speak for it, so the status shows only a hash.
    const id = createHash("sha256").update(poll.router).digest("hex").slice(0, ID_LENGTH);
    const previous = entries.get(id);
    // A router's requests run concurrently, so they may arrive out of order.
    if (previous && poll.sequence < previous.router.sequence) return;

    const router = listedRouterOf(poll, { id, token, address: previous?.router.address ?? address });
    if (!previous) this.#noteSuccessor(router, entries);
    if (!previous || previous.hasLeft) this.#noteTokenChange(router);

    // A router that still takes part in planned stops can't hide behind a goodbye.
    const hasLeft = poll.goodbye === true && poll.report === null;
    const entry = { router, lastPollMs: nowMs, hasLeft, successorSinceMs: previous?.successorSinceMs ?? -Infinity };
    // This keeps the entries in the order of their last polls.
    entries.delete(id);
    entries.set(id, entry);
    const [oldest] = entries.keys();
    if (oldest !== undefined && entries.size > MAX_ENTRIES) entries.delete(oldest);

    const isUnchanged = previous && contactOf(previous, nowMs) === contactOf(entry, nowMs) &&
      previous.router.self_test.state === router.self_test.state;
    if (!isUnchanged) this.onChange();
  }

  /** The number that stretches the self-tests' interval. A router that the status does not show must not add to it. */
  countInContact(): number {
    const nowMs = this.clock.nowMs();
    const entries = [...this.#tokens.values()].flatMap((ofToken) => [...ofToken.values()]);
    return entries.filter((entry) => contactOf(entry, nowMs) === "inContact").length;
  }

  /** Returns as much of the roster as the other nodes are sent. `wallMs` is the time of day. */
  extract(wallMs: number): RosterExtract {
    const nowMs = this.clock.nowMs();
    this.#forgetOld(nowMs);
    const tokens = [...this.#tokens].map(([name, entries]) => ({ name, ...sortOut([...entries.values()], nowMs) }));
    const listed = selectFairly(tokens.map(({ inContact, lost }) => [...inContact, ...lost]), wallMs);

    const listedSet = new Set(listed);
    const maxIds = Math.floor(MAX_UNLISTED_IDS / tokens.length);
    return {
      listed,
      tokens: tokens.map(({ name, inContact, left }) => ({
        name,
        routers: inContact.length,
        sessions: countSessions(inContact),
        unlistedIds: [...inContact.filter((router) => !listedSet.has(router)), ...left.toReversed()]
          .slice(0, maxIds)
          .map(({ id }) => id),
      })),
    };
  }

  #noteSuccessor({ address }: ListedRouter, entries: Map<string, RosterEntry>): void {
    for (const [id, entry] of entries) {
      if (entry.router.address === address) entries.set(id, { ...entry, successorSinceMs: this.clock.nowMs() });
    }
  }

  /** A running router may be given another token. It then no longer uses the former one. */
  #noteTokenChange({ id, token, address, sequence }: ListedRouter): void {
    for (const [name, entries] of this.#tokens) {
      const entry = entries.get(id);
      if (name === token || entry?.router.address !== address || entry.router.sequence >= sequence) continue;
      entries.set(id, { ...entry, router: { ...entry.router, sequence }, hasLeft: true });
    }
  }

  #forgetOld(nowMs: number): void {
    for (const [name, entries] of this.#tokens) {
      for (const [id, { lastPollMs }] of entries) {
        if (nowMs - lastPollMs > REMEMBERED_MS) entries.delete(id);
      }
      if (entries.size === 0) this.#tokens.delete(name);
    }
  }
}

/** Converts the result of a router's self-tests for the API. */
export function lastTestOf({ state, error, age_ms: ageMs }: SelfTestJson): LastTestJson {
  return {
    state,
    error: error === null ? null : safeText(error),
    age_ms: ageMs === null ? null : Math.min(ageMs, MAX_TEST_AGE_MS),
  };
}

function listedRouterOf(
  poll: Omit<RouterPoll, "answers">,
  identity: Pick<ListedRouter, "id" | "token" | "address">,
): ListedRouter {
  // A router without a report is not listening yet, so there is nothing that it could have tested.
  const untested: LastTestJson = { state: poll.report ? "unknown" : "pending", error: null, age_ms: null };
  return {
    ...identity,
    lost_ms: null,
    version: safeVersion(poll.release),
    sessions: poll.sessions === undefined ? null : safeCount(poll.sessions),
    self_test: poll.selfTest ? lastTestOf(poll.selfTest) : untested,
    certificate_expires_at_ms: poll.certificateExpiresAtMs ?? null,
    sequence: poll.sequence,
  };
}

function contactOf(entry: RosterEntry, nowMs: number): "inContact" | "left" | "lost" {
  if (entry.hasLeft) return "left";
  if (nowMs - entry.lastPollMs <= FORGOTTEN_MS) return "inContact";
  const isReplaced = entry.lastPollMs - entry.successorSinceMs <= REPLACEMENT_OVERLAP_MS;
  return isReplaced ? "left" : "lost";
}

function sortOut(entries: readonly RosterEntry[], nowMs: number): Record<ReturnType<typeof contactOf>, ListedRouter[]> {
  const groups: ReturnType<typeof sortOut> = { inContact: [], left: [], lost: [] };
  for (const entry of entries) {
    const contact = contactOf(entry, nowMs);
    const silentMs = Math.round(nowMs - entry.lastPollMs);
    if (contact !== "lost") groups[contact].push(entry.router);
    else if (silentMs <= LOST_MS) groups.lost.push({ ...entry.router, lost_ms: silentMs });
  }
  return groups;
}

function countSessions(routers: readonly StandaloneRouterJson[]): number {
  return routers.reduce((sum, { sessions }) => sum + (sessions ?? 0), 0);
}

/**
 * Orders the routers of several tokens so that any beginning of the list is fair: the routers with trouble come first,
 * and within each of the two groups the tokens take turns, each with its most urgent router. All nodes get the same
 * order for the same routers.
 */
function orderFairly<R extends StandaloneRouterJson>(byToken: readonly (readonly R[])[], wallMs: number): R[] {
  const ranked = byToken.flatMap((routers) =>
    routers
      .map((router) => ({ router, urgency: urgencyOf(router, wallMs) }))
      .sort((a, b) => b.urgency - a.urgency || compareNames(a.router, b.router))
      .map((item, turn) => ({ ...item, turn, isTroubled: item.urgency > 0 }))
  );
  ranked.sort((a, b) =>
    Number(b.isTroubled) - Number(a.isTroubled) || a.turn - b.turn || b.urgency - a.urgency ||
    compareNames(a.router, b.router)
  );
  return ranked.map(({ router }) => router);
}

/** Zero for a router without trouble. */
function urgencyOf(router: StandaloneRouterJson, wallMs: number): number {
  const index = ROUTER_TROUBLES.findIndex((trouble) => hasTrouble(router, trouble, wallMs));
  return index === -1 ? 0 : ROUTER_TROUBLES.length - index;
}

/** A shorter address comes first, so that 10.0.0.9 precedes 10.0.0.10. */
function compareNames(a: StandaloneRouterJson, b: StandaloneRouterJson): number {
  return compareText(a.token, b.token) || a.address.length - b.address.length || compareText(a.address, b.address) ||
    compareText(a.id, b.id);
}

function compareText(a: string, b: string): number {
  return Number(a > b) - Number(a < b);
}

/** Selects the routers that fit into an extract. Every token's most urgent router precedes any token's second. */
function selectFairly(byToken: readonly (readonly ListedRouter[])[], wallMs: number): ListedRouter[] {
  const ordered = orderFairly(byToken, wallMs);
  const firsts = [...Map.groupBy(ordered, ({ token }) => token).values()].flatMap((routers) => routers.slice(0, 1));
  const selected: ListedRouter[] = [];
  let bytes = 0;
  for (const router of new Set([...firsts, ...ordered])) {
    bytes += Buffer.byteLength(JSON.stringify(router));
    if (bytes > MAX_LISTED_BYTES) break;
    selected.push(router);
  }
  return selected;
}

/** Merges the nodes' extracts. The result does not depend on the node that computes it. */
export function mergeRosters(
  extracts: readonly RosterExtract[],
  wallMs: number,
): Pick<RoutersJson, "standalone" | "tokens"> {
  const listedByToken = Map.groupBy(extracts.flatMap(({ listed }) => listed), ({ token }) => token);
  const totalsByToken = Map.groupBy(extracts.flatMap(({ tokens }) => tokens), ({ name }) => name);

  const byToken: StandaloneRouterJson[][] = [];
  const tokens: RoutersJson["tokens"][number][] = [];
  for (const [name, totals] of totalsByToken) {
    const routers = mergeReports(listedByToken.get(name) ?? [], new Set(totals.flatMap((total) => total.unlistedIds)));
    byToken.push(routers);

    // The nodes may count different routers, so beyond the listed ones only a lower bound is known.
    const inContact = routers.filter(({ lost_ms }) => lost_ms === null);
    const count = Math.max(inContact.length, ...totals.map((total) => total.routers));
    const unlisted = count - inContact.length;
    const sessions = Math.max(countSessions(inContact), ...totals.map((total) => unlisted > 0 ? total.sessions : 0));
    if (count > 0) tokens.push({ name, routers: count, unlisted, sessions });
  }
  return { standalone: orderFairly(byToken, wallMs), tokens: tokens.sort((a, b) => compareText(a.name, b.name)) };
}

/** Keeps the newest report of each of a token's routers. A router is lost only if no node knows better. */
function mergeReports(reports: readonly ListedRouter[], unlistedIds: ReadonlySet<string>): StandaloneRouterJson[] {
  const routers: StandaloneRouterJson[] = [];
  for (const [id, ofRouter] of Map.groupBy(reports, (report) => report.id)) {
    ofRouter.sort((a, b) => b.sequence - a.sequence);
    const lost = unlistedIds.has(id) ? undefined : ofRouter[0];
    const best = ofRouter.find(({ lost_ms }) => lost_ms === null) ?? lost;
    if (!best) continue;
    const { sequence: _, ...router } = best;
    routers.push(router);
  }
  return routers;
}
