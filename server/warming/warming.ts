/**
 * Schedules this node's part in cache warming, and knows how warm each standby is.
 *
 * ```text
 * primary   scan ── note: the list's ID, or why there is none ──▶ all nodes
 * standby   fetch the parts ── load them ── note: the share that it holds ──▶ all nodes
 * ```
 *
 * Notes may be lost, so each is repeated every few seconds. Nothing here is replicated or saved. Any change of the
 * primary, or of this node's role, aborts the work in progress and discards what was known.
 *
 * @module
 */
import {
  delayToNextTick,
  messageOf,
  pause,
  randomId,
  readAvailableMemory,
  Scope,
  systemRandom,
  withTimeout,
} from "../../base/mod.ts";
import { type ClusterState, mayBePromotedDespite, type MemberId, primaryId } from "../../pg/cluster/mod.ts";
import type { Instance } from "../../pg/instance/mod.ts";
import type { ExtensionWatch } from "../catalog/extension_watch.ts";
import type { Ha } from "../ha/ha.ts";
import { onClusterChange, openEpochOf } from "../ha/state.ts";
import type { WarmingJson } from "../platform/http/schemas.ts";
import { logger } from "../platform/observe/logger.ts";
import type { RemoteCall, SendNote } from "../platform/peers/peers.ts";
import { replayLagOf } from "../status/node.ts";
import {
  fetchHotSet,
  hasLoadedMuch,
  type HotSet,
  type PassCounts,
  provenShare,
  restAfterPassMs,
  visitedShare,
} from "./hot_set.ts";
import { loadHotSet, type LoadOptions, sampleHotSet } from "./loader.ts";
import { scanHotSet } from "./scan.ts";

/** How often notes are repeated, and how long one is believed. */
const NOTE = { everyMs: 5000, maxAgeMs: 15_000 };
/** A new primary has better things to do at first, and its usage counts say little. */
const FIRST_SCAN_DELAY_MS = 15_000;
/** The pause between scans is a multiple of their duration, so that they take about 2 % of one CPU. */
const SCAN_PAUSE = { minMs: 60_000, maxMs: 1_800_000, factor: 50 };
/** A measurement is too old after this many pauses between scans. */
const MAX_AGE_PAUSES = 3;
/** A loaded block starts with a low usage count, so displacing a former hot set takes several passes. */
const MAX_PASSES = 4;
const MAX_REPLAY_LAG_BYTES = 16 * 1024 * 1024;
/** How long a scan waits to learn which databases have pg_prewarm. It then uses what is known. */
const CATALOG_TIMEOUT_MS = 30_000;
const CALL_TIMEOUT_MS = 5000;
const LOG = logger("postgresql");

const PENDING: WarmingJson = { state: "unknown", share: null, error: null };

/** Describes the primary's current list. */
interface Listing {
  readonly kind: "listed";
  readonly id: string;
  readonly blocks: number;
  readonly parts: number;
  /** When the next scan follows. */
  readonly pauseMs: number;
}

/** What the primary tells all nodes. */
type Announcement =
  /** No database has pg_prewarm, or no standby can be promoted. */
  | { readonly kind: "off" }
  | { readonly kind: "pending" }
  | { readonly kind: "failed"; readonly error: string }
  | Listing;

/** A note's content, with the epoch to which it applies. */
interface InEpoch<T> {
  readonly epoch: number;
  readonly value: T;
}

/** This node's work in one epoch. Aborting `scope` ends it. */
interface Duty {
  readonly role: "primary" | "standby";
  readonly epoch: number;
  readonly instance: Instance;
  readonly scope: Scope;
  readonly sinceMs: number;
}

/** The primary's last scan. */
interface Scan {
  /** The OIDs that it covered, as text. */
  readonly databases: string;
  readonly announcement: Announcement;
  readonly parts: readonly string[];
  readonly nextAtMs: number;
}

/** A standby's last measurement of itself. */
interface Measurement {
  readonly listId: string;
  readonly status: WarmingJson;
  readonly expiresAtMs: number;
}

/** Whether a node keeps the primary's hot set. That includes another site, to which the operator may switch. */
function isWarmed(state: ClusterState, id: MemberId): boolean {
  const member = state.members.get(id);
  if (!member || id === primaryId(state)) return false;
  return mayBePromotedDespite(member, ["remote", "maintenance"]);
}

/** Cache warming on one node. A witness only collects the notes. */
export class Warming {
  readonly #announce: SendNote<InEpoch<Announcement>>;
  readonly #report: SendNote<InEpoch<WarmingJson>>;
  readonly #fetchPart: RemoteCall<{ id: string; index: number }, string | null>;
  /** The last announcement, from any epoch. */
  #announced: InEpoch<Announcement> = { epoch: 0, value: { kind: "off" } };
  readonly #standbys = new Map<MemberId, InEpoch<WarmingJson> & { readonly atMs: number }>();
  #duty: Duty | null = null;
  #scan: Scan | null = null;
  #measurement: Measurement | null = null;
  /** A standby rests after an expensive pass, and meanwhile only samples each new list. */
  #lastPass: { readonly endedAtMs: number; readonly busyMs: number } | null = null;

  constructor(private readonly ha: Ha, private readonly extensions: ExtensionWatch) {
    const { peers } = ha.node;
    this.#announce = peers.defineNote("hot_set", (note, from) => this.#onAnnouncement(note, from));
    this.#report = peers.defineNote("warming", (note, from) => this.#onStatus(note, from));
    this.#fetchPart = peers.define("hot_set_part", ({ id, index }) => {
      const { announcement, parts = [] } = this.#scan ?? {};
      return announcement?.kind === "listed" && announcement.id === id ? parts[index] ?? null : null;
    });
    ha.node.provide({ warmingOf: (id) => this.#statusOf(id) });
  }

  /** Runs until the node stops. The node must be a member. */
  async run(): Promise<void> {
    const { node, reports } = this.ha;
    const { clock, signal } = node;
    const unsubscribe = onClusterChange(node, () => this.#followRole());
    reports.listeners.push((hasChanged) => {
      if (hasChanged) this.#followRole();
    });
    while (!signal.aborted) {
      this.#followRole();
      this.#startWork();
      this.#broadcast();
      await pause(clock, delayToNextTick(clock.nowMs(), NOTE.everyMs), signal);
    }
    unsubscribe();
    this.#followRole();
  }

  /** How much of the hot set a node holds; null if warming is off, or does not apply to the node. */
  #statusOf(id: MemberId): WarmingJson | null {
    const { node } = this.ha;
    const announcement = this.#announced.value;
    if (announcement.kind === "off" || !isWarmed(this.ha.state(), id)) return null;
    const epoch = openEpochOf(node.machine);
    if (announcement.kind === "failed" && this.#announced.epoch === epoch) {
      return { ...PENDING, error: announcement.error };
    }
    const note = this.#standbys.get(id);
    const isCurrent = note?.epoch === epoch && node.clock.nowMs() - note.atMs <= NOTE.maxAgeMs;
    return isCurrent ? note.value : PENDING;
  }

  #onAnnouncement(note: InEpoch<Announcement>, from: MemberId): void {
    const { node } = this.ha;
    if (!node.hasJoined || note.epoch !== openEpochOf(node.machine) || from !== primaryId(this.ha.state())) return;
    this.#announced = note;
    if (from !== node.id) this.#startWork();
  }

  #onStatus(note: InEpoch<WarmingJson>, from: MemberId): void {
    this.#standbys.set(from, { ...note, atMs: this.ha.node.clock.nowMs() });
  }

  /** Sends this node's note to all nodes, including itself. */
  #broadcast(): void {
    const { node } = this.ha;
    if (this.#duty === null) return;
    const { role, epoch } = this.#duty;
    if (role === "primary") {
      const note = { epoch, value: this.#ownAnnouncement() };
      this.#announce(node.otherMembers(), note);
      this.#onAnnouncement(note, node.id);
    } else if (this.#announced.value.kind !== "off") {
      const { status = PENDING, expiresAtMs = Infinity } = this.#measurement ?? {};
      const note = { epoch, value: node.clock.nowMs() <= expiresAtMs ? status : PENDING };
      this.#report(node.otherMembers(), note);
      this.#onStatus(note, node.id);
    }
  }

  /** The databases to list; none if no node would load them. */
  #databases(): number[] {
    const state = this.ha.state();
    return state.members.keys().some((id) => isWarmed(state, id)) ? this.extensions.withPrewarm() : [];
  }

  /** Whether this primary has reason to scan. Its predecessor may have known of a database that it does not. */
  #mayBeOn(): boolean {
    return this.#databases().length > 0 || this.#announced.value.kind !== "off";
  }

  #ownAnnouncement(): Announcement {
    return this.#scan?.announcement ?? { kind: this.#mayBeOn() ? "pending" : "off" };
  }

  /** Ends the work of a former role at once, and forgets the standbys that may have restarted. */
  #followRole(): void {
    const { node, reports } = this.ha;
    for (const id of this.#standbys.keys()) {
      if (reports.report(id)?.state !== "streaming") this.#standbys.delete(id);
    }

    const next = this.#currentRole();
    const former = this.#duty;
    if (next?.role === former?.role && next?.epoch === former?.epoch) return;
    former?.scope.abort();
    if (former) node.background.spawn(() => former.scope.close());
    this.#duty = next && { ...next, scope: new Scope(), sinceMs: node.clock.nowMs() };
    this.#scan = null;
    this.#measurement = null;
    this.#lastPass = null;
  }

  #currentRole(): Pick<Duty, "role" | "epoch" | "instance"> | null {
    const { id } = this.ha.node;
    const instance = this.ha.servingInstance();
    const state = this.ha.state();
    const { phase } = state;
    if (instance === null || phase.kind !== "open" || phase.switchover) return null;
    if (primaryId(state) === id) return { role: "primary", epoch: phase.epoch, instance };
    return isWarmed(state, id) ? { role: "standby", epoch: phase.epoch, instance } : null;
  }

  /** Starts a scan or a load, if one is due and none is running. */
  #startWork(): void {
    const duty = this.#duty;
    if (!duty?.scope.isIdle) return;
    if (duty.role === "primary") {
      const isOutdated = this.#scan !== null && this.#scan.databases !== String(this.#databases());
      const isDue = this.ha.node.clock.nowMs() >= (this.#scan?.nextAtMs ?? duty.sinceMs + FIRST_SCAN_DELAY_MS);
      if (!this.#mayBeOn()) this.#scan = null;
      else if (isOutdated || isDue) duty.scope.spawn(() => this.#list(duty));
      return;
    }

    const { epoch, value: listing } = this.#announced;
    if (listing.kind !== "listed" || epoch !== duty.epoch) {
      this.#measurement = null;
      return;
    }
    if (listing.id !== this.#measurement?.listId) duty.scope.spawn(() => this.#load(duty, listing));
  }

  async #list({ instance, scope: { signal } }: Duty): Promise<void> {
    const { clock } = this.ha.node;
    const refreshed = this.#scan === null ? this.extensions.refresh() : this.extensions.refreshNew();
    await withTimeout(refreshed, { clock, signal, timeoutMs: CATALOG_TIMEOUT_MS });
    const databases = this.#databases();
    const startedAtMs = clock.nowMs();
    const result = await this.#scanOrExplain(instance, databases, signal);
    if (signal.aborted) return;

    const scanMs = clock.nowMs() - startedAtMs;
    const pauseMs = Math.min(SCAN_PAUSE.maxMs, Math.max(SCAN_PAUSE.minMs, SCAN_PAUSE.factor * scanMs));
    const schedule = { databases: String(databases), nextAtMs: clock.nowMs() + pauseMs };
    if ("kind" in result) {
      this.#scan = { ...schedule, announcement: result, parts: [] };
    } else {
      const { blocks, parts } = result;
      const announcement: Listing = { kind: "listed", id: randomId(), blocks, parts: parts.length, pauseMs };
      this.#scan = { ...schedule, announcement, parts };
    }
    this.#broadcast();
  }

  /** Returns the hot set, or announces why there is none. */
  async #scanOrExplain(
    instance: Instance,
    databases: readonly number[],
    signal: AbortSignal,
  ): Promise<HotSet | Announcement> {
    if (databases.length === 0 || signal.aborted) return { kind: "off" };
    try {
      return await scanHotSet(instance, { databases, availableBytes: await readAvailableMemory(), signal });
    } catch (cause) {
      const error = `The primary could not list its hot pages: ${messageOf(cause)}`;
      if (!signal.aborted && this.#scan?.announcement.kind !== "failed") logFailure(error);
      return { kind: "failed", error };
    }
  }

  /** Loads one list. After a failure, the next list is the next attempt. */
  async #load({ instance, scope: { signal } }: Duty, listing: Listing): Promise<void> {
    const { node, reports } = this.ha;
    const { clock } = node;
    const record = (status: WarmingJson): void => {
      const expiresAtMs = clock.nowMs() + MAX_AGE_PAUSES * listing.pauseMs;
      if (!signal.aborted) this.#measurement = { listId: listing.id, status, expiresAtMs };
    };
    const options: LoadOptions = {
      clock,
      random: systemRandom(),
      signal,
      maxRate: () => node.config.postgresql.warmingMaxRate,
      isReplayBehind: () => (replayLagOf(reports.report(node.id)) ?? 0) > MAX_REPLAY_LAG_BYTES,
    };
    const onProgress = (counts: PassCounts): void => {
      // A routine pass leaves the last result in place, but does not renew it: a slow pass must let it expire.
      const isRoutine = this.#measurement?.status.state === "loaded" && !hasLoadedMuch(counts);
      if (!isRoutine) record({ state: "loading", share: visitedShare(counts), error: null });
    };

    try {
      const hotSet = await this.#download(listing, signal);
      if (this.#isResting(null)) {
        const sample = await sampleHotSet(instance, hotSet, options);
        record({ state: "loaded", share: provenShare(sample), error: null });
        if (this.#isResting(sample)) return;
      }
      for (let pass = 1; pass <= MAX_PASSES; pass++) {
        const counts = await loadHotSet(instance, hotSet, { ...options, onProgress });
        if (hasLoadedMuch(counts) && pass < MAX_PASSES) continue;
        signal.throwIfAborted();
        this.#lastPass = { endedAtMs: clock.nowMs(), busyMs: counts.busyMs };
        record({ state: "loaded", share: provenShare(counts), error: null });
        break;
      }
    } catch (error) {
      const text = `The standby could not load the hot pages: ${messageOf(error)}`;
      if (!signal.aborted && !this.#measurement?.status.error) logFailure(text);
      record({ ...PENDING, error: text });
    } finally {
      this.#broadcast();
    }
  }

  #isResting(sample: PassCounts | null): boolean {
    if (this.#lastPass === null) return false;
    const { endedAtMs, busyMs } = this.#lastPass;
    return this.ha.node.clock.nowMs() < endedAtMs + restAfterPassMs(busyMs, sample);
  }

  #download(listing: Listing, signal: AbortSignal): Promise<HotSet> {
    const primary = this.ha.node.otherMembers().find((member) => member.id === primaryId(this.ha.state()));
    if (!primary) throw new Error("The cluster has no primary");
    const options = { timeoutMs: CALL_TIMEOUT_MS, signal };
    return fetchHotSet(listing, (index) => this.#fetchPart(primary, { id: listing.id, index }, options));
  }
}

function logFailure(reason: string): void {
  LOG.info("cache_warming_failed", "Cache warming failed, and will be retried", { reason });
}
