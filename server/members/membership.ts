/**
 * This node's own membership, from its first start to its removal. `Node` calls the steps of {@linkcode LocalMembership}
 * in order: `open`, `startRaft`, `join` and `register`. They move the node through its `NodeStage`s.
 *
 * @module
 */
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import {
  formatHostPort,
  messageOf,
  pause,
  readTextFileIfExists,
  removeIfExists,
  withTimeout,
  writePrivateFile,
} from "../../base/mod.ts";
import type { Environment } from "../platform/config/sources.ts";
import { NO_CALL_DEADLINE } from "../platform/http/call_deadline.ts";
import type { RunsAs } from "../platform/http/schemas.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { logAtDebug, logger } from "../platform/observe/logger.ts";
import { LEVELS } from "../platform/state/level.ts";
import { MEMBER_TABLE, type MemberInfo, toPlace } from "../platform/state/member_table.ts";
import { checkClockSkew, checkNameConflict, introduce } from "./admission_checks.ts";
import { removeBootstrapFile } from "./bootstrap.ts";
import { Bootstrapper, otherInitialMembers } from "./bootstrapper.ts";
import { confirmCa } from "./credentials/auto_tls.ts";
import { tryToRenewCertificate } from "./credentials/node_certificate.ts";
import type { Members } from "./members.ts";

/** How often a joining node repeats its request. */
const JOIN_INTERVAL_MS = 500;

/** This file exists once the node knows that it was removed. */
export const REMOVAL_FILE = "removed.json";
/**
 * Caches the webhook's settings and messages, because the replicated state is unknown after a restart without a quorum.
 */
export const WEBHOOK_FILE = "webhook.json";

interface Removal {
  readonly incarnation: number;
}

/** The status message of a removed node. */
const NODE_REMOVED_MESSAGE =
  "The node was removed: on its machine, pgraft rejoin makes it a new member and pgraft wipe deletes its data";

/** The interval of the periodic checks doubles up to a maximum, because peers may be unreachable just after a start. */
const FIRST_INTERVAL_MS = 1000;

const LONGEST_INTERVAL_MS = 60_000;

/** The retry interval for publishing this node's member info. */
const PUBLISH_RETRY_MS = 500;
/** How many progress messages are remembered, to avoid logging them twice. */
const MAX_LOGGED_MESSAGES = 64;
const LOG = logger("node");

/** This node's membership life cycle: bootstrap or join, registration, upkeep and removal. */
export class LocalMembership {
  readonly #members: Members;
  readonly #node: LocalNode;
  readonly #bootstrapper: Bootstrapper;
  readonly #logged = new Set<string>();
  #isEmpty = false;

  constructor(members: Members) {
    this.#members = members;
    const { node } = members;
    this.#node = node;
    this.#bootstrapper = new Bootstrapper(members, (reason) => this.#reportProgress(reason));
    node.peers.on.removed = () => {
      node.peers.silence();
      this.markRemoved();
    };
  }

  /** Opens the Raft log and the peer port. A node that knows of its removal contacts no peer. */
  async open(): Promise<void> {
    const node = this.#node;
    const { dataDir } = node.config.node;
    const { identity: { clusterId, incarnation }, isEmpty } = await node.raft.initialize();
    node.incarnation = incarnation;
    this.#isEmpty = isEmpty;
    await node.peers.loadKeys();
    await this.#bootstrapper.open({ clusterId, isEmpty });

    const path = join(dataDir, REMOVAL_FILE);
    if (isEmpty) {
      // After the node was emptied by hand, a stale record would let `pgraft wipe` delete the member that it becomes.
      await removeIfExists(path);
      // A cluster that is restored here must not write to the former one's webhook.
      await removeIfExists(join(dataDir, WEBHOOK_FILE));
    }

    const removal: Removal | null = JSON.parse(await readTextFileIfExists(path) ?? "null");
    if (removal?.incarnation === incarnation) {
      node.peers.silence();
      this.#enterRemoved();
    } else {
      node.stage = isEmpty ? "bootstrapping" : "starting";
      node.waitingFor = isEmpty ? "The node has just started" : "The node is reading its Raft log";
    }
    await this.#members.listen();
  }

  /** Bootstraps the cluster if there is none, and starts the Raft server, unless the node stops first. */
  async startRaft(): Promise<void> {
    const node = this.#node;
    if (this.#isEmpty) {
      const outcome = await this.#bootstrapper.run();
      if (outcome === "stopped") return;
      if (outcome === "bootstrapped") node.waitingFor = null;
    }
    await removeBootstrapFile(node.config);
    await node.raft.start();
    node.isRaftRunning = true;
  }

  markRaftStopped(): void {
    this.#node.isRaftRunning = false;
  }

  /** Sets the reason that the status gives while the node is not running. */
  setWaitingFor(reason: string): void {
    this.#node.waitingFor = reason;
  }

  /** Asks to join until this node is a member. Returns false if it stops first. */
  async join(): Promise<boolean> {
    const node = this.#node;
    const { config, raft, signal } = node;
    if (!node.isRaftRunning) return false;

    // The list is also empty on a node that stopped after it was added, but before it received the membership.
    if (raft.status().members.length === 0) await this.#requestJoinUntilListed();
    if (this.#isListed()) await confirmCa(config);
    if (signal.aborted) return false;
    // The node may already know that it was removed.
    if (node.stage === "removed") return true;

    node.stage = "running";
    node.waitingFor = null;
    return true;
  }

  /** Publishes this node's addresses, name and version, unless the cluster has them. */
  async register(): Promise<void> {
    const node = this.#node;
    const { id, raft, clock, signal } = node;
    while (!signal.aborted && node.stage === "running") {
      try {
        await this.#findMovedMembers();
        await this.#announceAddress();
        await raft.read(() => {});
        const registered = node.state(MEMBER_TABLE).get(id);
        const info = this.#memberInfo(registered);
        if (!isDeepStrictEqual(registered, info)) await node.internal.propose(MEMBER_TABLE, info);
        return;
      } catch (error) {
        LOG.debug("Could not publish this node's member info yet", { reason: messageOf(error) });
        // Retry after any failure, and sooner if Raft's state changes, as when a leader is elected.
        const { promise, resolve } = Promise.withResolvers<void>();
        const unsubscribe = raft.onChange(() => resolve());
        await withTimeout(promise, { clock, timeoutMs: PUBLISH_RETRY_MS, signal });
        unsubscribe();
      }
    }
  }

  /** Renews the node's certificate and compares its clock with its peers', until it stops. A problem is logged once. */
  async runUpkeep(): Promise<void> {
    const { config, clock, signal } = this.#node;
    let logged: (string | null)[] = [];
    for (let intervalMs = FIRST_INTERVAL_MS;; intervalMs = Math.min(2 * intervalMs, LONGEST_INTERVAL_MS)) {
      await pause(clock, intervalMs, signal);
      if (signal.aborted) return;
      const problems = [await tryToRenewCertificate(config), ...await this.#compareClocks()];
      for (const problem of problems) {
        if (problem !== null && !logged.includes(problem)) LOG.warning(problem);
      }
      logged = problems;
    }
  }

  /**
   * Enters the stage `removed`, and records that on disk. Otherwise removed members could restart, and form a quorum of
   * an old configuration.
   */
  markRemoved(): void {
    const { stage, incarnation, config } = this.#node;
    if (stage === "removed") return;
    this.#enterRemoved();
    const path = join(config.node.dataDir, REMOVAL_FILE);
    const removal: Removal = { incarnation };
    this.#node.background.spawn(() =>
      writePrivateFile(path, `${JSON.stringify(removal)}\n`)
        .catch((error) => LOG.warning("Could not save this node's removal to disk", { reason: messageOf(error) }))
    );
  }

  #enterRemoved(): void {
    this.#node.stage = "removed";
    this.#node.waitingFor = NODE_REMOVED_MESSAGE;
    LOG.warning(NODE_REMOVED_MESSAGE);
  }

  #isListed(): boolean {
    const { id, incarnation, raft } = this.#node;
    return raft.status().members.some((member) => member.id === id && member.incarnation === incarnation);
  }

  /** Sends join requests to the configured peers in turn, until this node appears in its own Raft configuration. */
  async #requestJoinUntilListed(): Promise<void> {
    const node = this.#node;
    const { config, clock, signal } = node;
    node.stage = "joining";
    LOG.info("Joining a cluster", { cluster: node.clusterName });
    const addresses = [
      ...config.cluster.join.map(formatHostPort),
      ...otherInitialMembers(config).map(({ address }) => address),
    ];

    for (let attempt = 0; !signal.aborted && !this.#isListed(); attempt++) {
      const address = addresses[attempt % addresses.length];
      if (!address) return;
      try {
        node.peers.learnMembers(await this.#members.requestJoin(address, introduce(node.name)));
        this.#reportProgress(`Join accepted by ${address}; waiting for the leader`);
      } catch (error) {
        if (!signal.aborted) this.#reportProgress(`Requesting to join through ${address}: ${messageOf(error)}`);
      }
      await pause(clock, JOIN_INTERVAL_MS, signal);
    }
  }

  /** Builds this node's entry for the member table. It has no undefined fields, so that it equals a stored one. */
  #memberInfo(registered: MemberInfo | undefined): MemberInfo {
    const { id, incarnation, kind, version, apiAddress: api, place, config } = this.#node;
    // A member keeps its site. Otherwise an edit of a witness's file could take its vote away (R46).
    const { site } = registered?.incarnation === incarnation ? registered : place;
    const info: MemberInfo = {
      id,
      incarnation,
      name: this.#nameToPublish(),
      api,
      kind,
      version,
      ...toPlace({ zone: place.zone, site }),
      maxLevel: LEVELS.max,
      runs: runsAs(Deno.env.toObject()),
    };
    if (kind !== "data") return info;

    const { host } = config.postgresql.advertise;
    const { readWrite, readOnly } = config.router;
    return { ...info, router: { host, read_write: readWrite?.port ?? null, read_only: readOnly?.port ?? null } };
  }

  /** Reports what the node is waiting for. Peers are tried in turn, so each distinct message is logged only once. */
  #reportProgress(waitingFor: string): void {
    this.#node.waitingFor = waitingFor;
    if (this.#logged.has(waitingFor)) return;
    if (this.#logged.size === MAX_LOGGED_MESSAGES) this.#logged.clear();
    this.#logged.add(waitingFor);
    LOG.info(waitingFor);
  }

  /** The configured name, unless another member has it. A member must keep serving, so it only warns. */
  #nameToPublish(): string {
    const node = this.#node;
    const conflict = checkNameConflict(
      node.name,
      node.otherMembers().flatMap(({ id }) => node.state(MEMBER_TABLE).get(id) ?? []),
    );
    if (conflict === null) return node.name;
    LOG.warning(conflict, { listedAs: node.nameOf(node.id) });
    return node.nameOf(node.id);
  }

  /**
   * Looks for members at their addresses in `cluster.members`. If a quorum has moved, there is no leader to record
   * the new addresses. The setting may be outdated, so an address counts only if the same incarnation responds there.
   */
  async #findMovedMembers(): Promise<void> {
    const { raft, peers } = this.#node;
    if (raft.leadership().leaderId !== 0) return;
    await Promise.all(
      otherInitialMembers(this.#node.config).map(async ({ id, address }) => {
        const member = peers.membership.memberOf(id);
        if (!member || address === (peers.movedTo(id) ?? member.address)) return;
        try {
          const { incarnation } = await this.#members.queryBootstrap({ id, address });
          if (incarnation !== member.incarnation) return;
          peers.learnMove(member, address);
          LOG.info("Found a member at a new address", { peer: id, address });
        } catch (error) {
          LOG.debug("A member is not at its address in cluster.members", { peer: id, reason: messageOf(error) });
        }
      }),
    );
  }

  /** After an address change the leader cannot reach this node, so the node reports its new address. */
  async #announceAddress(): Promise<void> {
    const { id, raft, peers, raftAddress: address } = this.#node;
    const self = raft.status().members.find((member) => member.id === id);
    if (!self || self.address === address) return;
    const movedLeader = peers.movedTo(raft.leadership().leaderId);
    if (movedLeader === null) await this.#members.onLeader(this.#members.joinRequest(), NO_CALL_DEADLINE);
    else await this.#members.requestJoin(movedLeader);
    LOG.info("Published this node's new address", { address });
  }

  async #compareClocks(): Promise<(string | null)[]> {
    if (this.#node.stage !== "running") return [];
    return await Promise.all(
      this.#node.otherMembers().map(async (member) => {
        const response = await this.#members.queryBootstrap(member).catch(logAtDebug("Could not read a peer's clock"));
        if (!response || response.nowMs === undefined) return null;
        return checkClockSkew(Date.now() - response.nowMs, member.id);
      }),
    );
  }
}

/** Detects how the node is deployed. `PG_MAJOR` identifies pgraft's image; any other container counts as manual. */
function runsAs(env: Environment): RunsAs {
  if (env["NOTIFY_SOCKET"]) return "systemd";
  if (!env["PG_MAJOR"]) return "hand";
  return env["KUBERNETES_SERVICE_HOST"] ? "kubernetes" : "container";
}
