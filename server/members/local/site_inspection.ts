/**
 * Gathers the facts for `pgraft recover --site`. Without a quorum there is no current replicated state, so the command
 * takes the suspended node's place on the peer port, and queries every member directly.
 *
 * @module
 */
import { type HostPort, isListening, messageOf, pollUntil, Scope, systemClock } from "../../../base/mod.ts";
import { type ClusterState, representsSite, siteOf } from "../../../pg/cluster/mod.ts";
import type { Member, NodeId, SingleMemberCluster } from "../../../raft/mod.ts";
import { CLUSTER } from "../../ha/state.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { logger } from "../../platform/observe/logger.ts";
import { Peers, type RemoteCall } from "../../platform/peers/peers.ts";
import type { NodeMachine } from "../../platform/state/machine.ts";
import { MEMBER_TABLE } from "../../platform/state/member_table.ts";
import { openCredentials } from "../../platform/tls/credentials.ts";
import { REACH_TIMEOUT_MS, readWalEnd, RECOVERY_REPORT_CALL, type RecoveryReport } from "../recovery_report.ts";
import type { SiteFacts } from "../site_recovery.ts";

/** The timeout for a survivor, which scans its WAL from the last checkpoint before it responds. */
const WAL_TIMEOUT_MS = 60_000;
/** A member that has just run the command itself needs a moment to start again. */
const RETRY = { timeoutMs: 5000, everyMs: 250 };
const LOG = logger("node");

/** Queries all members for the recovery of one site. Call `listen()` once, then `inspect()` as often as needed. */
export class SiteInspector implements AsyncDisposable {
  readonly #resources = new AsyncDisposableStack();
  readonly #peers: Peers;
  readonly #requestReport: RemoteCall<boolean, RecoveryReport>;
  readonly #state: ClusterState;
  readonly #site: Pick<SiteFacts, "name" | "siteMembers" | "survivorIds">;

  constructor(
    private readonly config: NodeConfig,
    private readonly singleNode: SingleMemberCluster,
    machine: NodeMachine,
    { name, lostIds }: { readonly name: string; readonly lostIds: readonly NodeId[] },
  ) {
    // `Peers` tells a node of its removal only if the member list is committed. Reporting a commit index below that of
    // the list (see `listen()`) ensures that an inspection never does so.
    const commitIndex = (): number => 0;
    this.#peers = new Peers(config, new Scope(AbortSignal.abort()), commitIndex);
    // Serve the query too, so that two concurrent commands agree on which one proceeds.
    this.#requestReport = this.#peers.define(RECOVERY_REPORT_CALL, () => this.#localReport());
    this.#state = machine.get(CLUSTER);

    const siteMembers = singleNode.former.members
      .map(({ id }) => id)
      .filter((id) => representsSite(this.#state.members.get(id)))
      .filter((id) => siteOf(this.#state.members.get(id) ?? machine.get(MEMBER_TABLE).get(id)) === name);
    this.#site = { name, siteMembers, survivorIds: siteMembers.filter((id) => !lostIds.includes(id)) };
  }

  /** Opens the peer port with the node's identity, and the membership from before the recovery. */
  async listen(): Promise<void> {
    const peers = this.#peers;
    const { former, raft } = this.singleNode;
    const credentials = this.#resources.use(await openCredentials(this.config));
    await peers.loadKeys();
    peers.membership.follow({ index: 1, configuration: former });

    // Members authenticate by key. A random secret keeps all other nodes out.
    const secret = new TextEncoder().encode(crypto.randomUUID());
    await peers.listen(raft.status().incarnation, () => secret, credentials.certificates.peers);
    this.#resources.defer(() => peers.transport.stop());
  }

  /** Requests every member's report, and probes its PostgreSQL port. */
  async inspect(): Promise<SiteFacts> {
    const { members } = this.singleNode.former;
    const [postgresPortOpen, responses] = await Promise.all([
      filterListening(members.map(({ id }) => id), (id) => this.#state.members.get(id)),
      Promise.all(members.map(async (member) => ({ id: member.id, report: await this.#query(member) }))),
    ]);

    const reports = new Map<NodeId, RecoveryReport>();
    for (const { id, report } of responses) {
      if (report) reports.set(id, report);
    }
    return { ...this.#site, reports, postgresPortOpen };
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#resources.disposeAsync();
  }

  /**
   * Returns null if the member does not respond. A survivor must report its WAL position, so it is retried. A lost
   * member is expected to be down, and is tried once.
   */
  #query(member: Member): Promise<RecoveryReport | null> {
    if (member.id === this.config.node.id) return this.#localReport();
    if (!this.#site.survivorIds.includes(member.id)) return this.#tryQuery(member, { withWal: false });
    return pollUntil(() => this.#tryQuery(member, { withWal: true }), { clock: systemClock(), ...RETRY });
  }

  async #tryQuery(member: Member, { withWal }: { readonly withWal: boolean }): Promise<RecoveryReport | null> {
    try {
      return await this.#requestReport(member, withWal, { timeoutMs: withWal ? WAL_TIMEOUT_MS : REACH_TIMEOUT_MS });
    } catch (error) {
      // Any failure leaves the member's state unknown. `whyNotRecoverSite()` refuses if it may still be running.
      LOG.debug("A node did not report its state", { peer: member.id, reason: messageOf(error) });
      return null;
    }
  }

  /** Reports the end of this node's Raft log as it was before the command opened it as the only voter. */
  async #localReport(): Promise<RecoveryReport> {
    const walEnd = await readWalEnd(this.config);
    return { ...this.singleNode.formerEnd, isLeader: false, isOpenPrimary: false, walEnd };
  }
}

/** Returns the items at whose address any process is listening, even a frozen one. */
export async function filterListening<T>(
  items: readonly T[],
  addressOf: (item: T) => HostPort | null | undefined,
): Promise<T[]> {
  const listening = await Promise.all(
    items.map(addressOf).map((address) => address && isListening(address, REACH_TIMEOUT_MS)),
  );
  return items.filter((_, index) => listening[index]);
}
