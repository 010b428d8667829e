import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import {
  formatHostPort,
  messageOf,
  pause,
  readTextFileIfExists,
  removeIfThere,
  withTimeout,
  writePrivateFile,
} from "../../base/mod.ts";
import type { NodeId } from "../../raft/mod.ts";
import { HandshakeRefusedError } from "../../raft/transport/mod.ts";
import type { Environment } from "../platform/config/sources.ts";
import { NO_CALL_DEADLINE } from "../platform/http/call_deadline.ts";
import type { RunsAs } from "../platform/http/schemas.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { logger } from "../platform/observe/logger.ts";
import { LEVELS } from "../platform/state/level.ts";
import { MEMBER_TABLE, type MemberInfo } from "../platform/state/parts.ts";
import { clockObjection, introduce, nameObjection } from "./admission_checks.ts";
import {
  type BootstrapDecision,
  bootstrapIdOf,
  type BootstrapPeer,
  type BootstrapResponse,
  decideRaftBootstrap,
  type InitialMember,
  initialMembersOf,
  loadInitialMembers,
  removeBootstrapFile,
  saveInitialMembers,
} from "./bootstrap.ts";
import { keepAuthority, tryToRenewCertificate } from "./credentials/node_certificate.ts";
import type { Members } from "./members.ts";

/** How often an empty node polls the other initial members. */
const ASK_INTERVAL_MS = 150;

/** How often a joining node repeats its request. */
const JOIN_INTERVAL_MS = 500;

/** This file exists once the node knows that it was removed. */
export const REMOVAL_FILE = "removed.json";
/** The webhook and this node's own messages. After a restart without a majority, the replicated state is not known. */
export const WEBHOOK_FILE = "webhook.json";

interface Removal {
  readonly incarnation: number;
}

/** The status message of a removed node. */
const NODE_REMOVED_MESSAGE =
  "The node was removed: on its machine, pgraft rejoin makes it a new member and pgraft wipe deletes its data";

/** The interval doubles from the first to the longest: peers may be out of reach just after a start. */
const FIRST_INTERVAL_MS = 1000;

const LONGEST_INTERVAL_MS = 60_000;

/** The retry interval for publishing this node's member info. */
const PUBLISH_RETRY_MS = 500;
/** How many progress messages are remembered, to avoid logging them twice. */
const MAX_LOGGED_MESSAGES = 64;
const LOG = logger("node");

/** This node's membership life cycle: bootstrap or join, registration, upkeep and removal. */
export class OwnMembership {
  readonly #members: Members;
  readonly #node: LocalNode;
  readonly #logged = new Set<string>();
  #isEmpty = false;
  /** Nodes that disagree on it must not bootstrap together. */
  #bootstrapName = "";

  constructor(members: Members) {
    this.#members = members;
    const node = this.#node = members.node;
    node.peers.on.removed = () => {
      node.peers.silence();
      this.markRemoved();
    };
  }

  /** Opens the Raft log and the peer port. A node that knows of its removal contacts no peer. */
  async open(): Promise<void> {
    const node = this.#node;
    const { cluster, node: { dataDir } } = node.config;
    const { identity: { clusterId, incarnation }, isEmpty } = await node.raft.initialize();
    node.incarnation = incarnation;
    this.#isEmpty = isEmpty;
    this.#bootstrapName = cluster.adopt ? `${clusterId}, adopting` : clusterId;
    const bootstrapped = isEmpty ? null : await loadInitialMembers(dataDir) ?? [];
    await node.peers.loadKeys();
    this.#publishBootstrap(bootstrapped ? bootstrapIdOf(clusterId, bootstrapped) : "", bootstrapped);
    const path = join(dataDir, REMOVAL_FILE);
    // After the node was emptied by hand, a stale record would let `pgraft wipe` delete the member that it becomes.
    if (isEmpty) await removeIfThere(path);
    // A cluster that is restored here must not write to the former one's webhook.
    if (isEmpty) await removeIfThere(join(dataDir, WEBHOOK_FILE));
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
    if (this.#isEmpty && !await this.#bootstrap()) return;
    await removeBootstrapFile(node.config);
    await node.raft.start();
    node.raftRuns = true;
  }

  /** Asks to join until this node is a member. Returns false if it stops first. */
  async join(): Promise<boolean> {
    const node = this.#node;
    const { config, raft, clock, signal } = node;
    if (!node.raftRuns) return false;
    // Also a node that stopped after it was added, but before it received the membership.
    if (raft.status().members.length === 0) {
      node.stage = "joining";
      LOG.info("Joining a cluster", { cluster: node.clusterName });
      const addresses = [
        ...config.cluster.join.map(formatHostPort),
        ...this.#otherInitialMembers().map(({ address }) => address),
      ];
      for (let at = 0; !signal.aborted && !this.#isListed(); at++) {
        const address = addresses[at % addresses.length];
        if (!address) break;
        try {
          node.peers.learnMembers(await this.#members.requestJoin(address, introduce(node.name)));
          this.#progress(`Join accepted by ${address}; waiting for the leader`);
        } catch (error) {
          if (!signal.aborted) this.#progress(`Requesting to join through ${address}: ${messageOf(error)}`);
        }
        await pause(clock, JOIN_INTERVAL_MS, signal);
      }
    }
    if (this.#isListed()) await keepAuthority(config);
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
    const { id, incarnation, kind, version, apiAddress: api, raft, clock, signal } = node;
    const { postgresql: { advertise: { host } }, router: { readWrite, readOnly } } = node.config;
    const router = { host, read_write: readWrite?.port ?? null, read_only: readOnly?.port ?? null };
    while (!signal.aborted && node.stage === "running") {
      try {
        await this.#findMovedMembers();
        await this.#announceAddress();
        await raft.read(() => {});
        const known = node.state(MEMBER_TABLE).get(id);
        const { zone } = node.place;
        // A member keeps its site. Otherwise an edit of a witness's file could take its vote away (R46).
        const { site } = known?.incarnation === incarnation ? known : node.place;
        const info: MemberInfo = {
          id,
          incarnation,
          name: this.#nameToPublish(),
          api,
          kind,
          version,
          ...zone && { zone },
          ...site && { site },
          maxLevel: LEVELS.max,
          runs: runsAs(Deno.env.toObject()),
          ...kind === "data" && { router },
        };
        if (!isDeepStrictEqual(known, info)) await node.internal.propose(MEMBER_TABLE, info);
        return;
      } catch (error) {
        LOG.debug("Could not publish this node's member info yet", { reason: messageOf(error) });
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
    for (let ms = FIRST_INTERVAL_MS;; ms = Math.min(2 * ms, LONGEST_INTERVAL_MS)) {
      await pause(clock, ms, signal);
      if (signal.aborted) return;
      const problems = [await tryToRenewCertificate(config), ...await this.#compareClocks()];
      for (const problem of problems) {
        if (problem !== null && !logged.includes(problem)) LOG.warning(problem);
      }
      logged = problems;
    }
  }

  /**
   * The mark survives a restart. Otherwise removed members could meet later, and form a majority of an old
   * configuration.
   */
  markRemoved(): void {
    const { stage, incarnation, config } = this.#node;
    if (stage === "removed") return;
    this.#enterRemoved();
    this.#node.background.spawn(() =>
      writePrivateFile(
        join(config.node.dataDir, REMOVAL_FILE),
        `${JSON.stringify({ incarnation } satisfies Removal)}\n`,
      )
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
    return raft.status().members.some((one) => one.id === id && one.incarnation === incarnation);
  }

  #initialMembers(): BootstrapPeer[] {
    return this.#node.config.cluster.members.map(({ id, address }) => ({ id, address: formatHostPort(address) }));
  }

  #otherInitialMembers(): BootstrapPeer[] {
    return this.#initialMembers().filter(({ id }) => id !== this.#node.id);
  }

  #publishBootstrap(bootstrapId: string, bootstrapped: readonly InitialMember[] | null): void {
    const { incarnation, peers } = this.#node;
    this.#members.bootstrapState = { incarnation, key: peers.publicKey, bootstrapId, bootstrapped };
  }

  /**
   * Bootstraps with the other initial members if all are empty (R34), or finds that the cluster exists. False if the node
   * stops.
   */
  async #bootstrap(): Promise<boolean> {
    const { config, raft, clock, signal } = this.#node;
    const [name, listed] = [this.#bootstrapName, this.#initialMembers()];
    const { kind: _, place: _place, ...own } = this.#members.joinRequest();
    if (listed.length === 0) return true;
    while (!signal.aborted) {
      const refusals = new Map<NodeId, string>();
      const answers = await this.#queryInitialMembers(refusals);
      const decision = decideRaftBootstrap(name, own, listed, answers);
      if (decision.kind === "wiped") return true;
      if (decision.kind === "bootstrap") {
        await saveInitialMembers(config.node.dataDir, decision.initialMembers);
        await raft.bootstrap(decision.initialMembers);
        this.#publishBootstrap(bootstrapIdOf(name, decision.initialMembers), decision.initialMembers);
        this.#node.waitingFor = null;
        return true;
      }
      const initialMembers = initialMembersOf(own, this.#otherInitialMembers(), answers);
      this.#publishBootstrap(
        initialMembers.length === answers.size + 1 ? bootstrapIdOf(name, initialMembers) : "",
        null,
      );
      this.#progress(describeWait(decision, refusals));
      await pause(clock, ASK_INTERVAL_MS, signal);
    }
    return false;
  }

  /** Collects the reasons of refusals in `refusals`. */
  async #queryInitialMembers(refusals: Map<NodeId, string>): Promise<Map<NodeId, BootstrapResponse | null>> {
    return new Map(
      await Promise.all(
        this.#otherInitialMembers().map(async (member) => {
          try {
            const answer = await this.#members.queryBootstrap(member);
            const objection = objectionTo(member.id, answer, this.#node.name);
            if (objection === null) return [member.id, answer] as const;
            refusals.set(member.id, objection);
          } catch (error) {
            if (error instanceof HandshakeRefusedError) refusals.set(member.id, error.message);
          }
          return [member.id, null] as const;
        }),
      ),
    );
  }

  /** Several peers are asked in turn, so each distinct message is logged once. */
  #progress(waitingFor: string): void {
    this.#node.waitingFor = waitingFor;
    if (this.#logged.has(waitingFor)) return;
    if (this.#logged.size === MAX_LOGGED_MESSAGES) this.#logged.clear();
    this.#logged.add(waitingFor);
    LOG.info(waitingFor);
  }

  /** The configured name, unless another member has it. A member must keep serving, so it only warns. */
  #nameToPublish(): string {
    const node = this.#node;
    const objection = nameObjection(
      node.name,
      node.otherMembers().flatMap(({ id }) => node.state(MEMBER_TABLE).get(id) ?? []),
    );
    if (objection === null) return node.name;
    LOG.warning(objection, { listedAs: node.nameOf(node.id) });
    return node.nameOf(node.id);
  }

  /**
   * Looks for members at their addresses in `cluster.members`. If a majority has moved, there is no leader to record
   * the new addresses. The setting may be outdated, so an address counts only if that very member answers there.
   */
  async #findMovedMembers(): Promise<void> {
    const { raft, peers } = this.#node;
    if (raft.leadership().leaderId !== 0) return;
    await Promise.all(
      this.#otherInitialMembers().map(async ({ id, address }) => {
        const member = peers.membership.memberOf(id);
        if (!member || address === (peers.movedTo(id) ?? member.address)) return;
        try {
          if ((await this.#members.queryBootstrap({ id, address })).incarnation !== member.incarnation) return;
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
    const own = raft.status().members.find((member) => member.id === id);
    if (!own || own.address === address) return;
    const movedLeader = peers.movedTo(raft.leadership().leaderId);
    if (movedLeader === null) await this.#members.onLeader(this.#members.joinRequest(), NO_CALL_DEADLINE);
    else await this.#members.requestJoin(movedLeader);
    LOG.info("Published this node's new address", { address });
  }

  async #compareClocks(): Promise<(string | null)[]> {
    if (this.#node.stage !== "running") return [];
    return await Promise.all(
      this.#node.otherMembers().map(async (member) => {
        const answer = await this.#members.queryBootstrap(member).catch(() => null);
        return answer?.nowMs === undefined ? null : clockObjection(Date.now() - answer.nowMs, member.id);
      }),
    );
  }
}

/** Once the peer has bootstrapped, this node is a member or asks to join. */
function objectionTo(
  id: NodeId,
  { bootstrapped, name, nowMs, levels }: BootstrapResponse,
  ownName: string,
): string | null {
  if (bootstrapped !== null || nowMs === undefined) return null;
  if (levels?.max !== LEVELS.max) return `Node ${id} runs another version of pgraft: begin with the same on all nodes`;
  return nameObjection(ownName, [{ id, name }]) ?? clockObjection(Date.now() - nowMs, id);
}

function describeWait(
  { silent, disagreeing }: Extract<BootstrapDecision, { kind: "wait" }>,
  refusals: ReadonlyMap<NodeId, string>,
): string {
  if (silent.length > 0) {
    const why = [...refusals.values()].map((refusal) => `; ${refusal}`);
    const who = silent.join(", ");
    return `Waiting for node ${who} to bootstrap the cluster${why.join("")}`;
  }
  const who = disagreeing.join(", ");
  return `Waiting for node ${who} to agree on the bootstrap: it has not heard ` +
    "from all yet, or cluster.members or cluster.adopt differs there";
}

/** The image sets PG_MAJOR. A container of another kind does not tell how its node is started. */
function runsAs(env: Environment): RunsAs {
  if (env["NOTIFY_SOCKET"]) return "systemd";
  if (!env["PG_MAJOR"]) return "hand";
  return env["KUBERNETES_SERVICE_HOST"] ? "kubernetes" : "container";
}
