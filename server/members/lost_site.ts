/**
 * Notifies the members of a lost site that another site was recovered without them (R48 in docs/internals/rules.md).
 * The notice says where the two WAL histories fork. With it, a lost member can count the commits that the cluster
 * lacks, and be rewound: see fork.ts.
 *
 * @module
 */
import { formatLsn, pause } from "../../base/mod.ts";
import { branchesOf, type ClusterState, type Epoch, grantOf } from "../../pg/cluster/mod.ts";
import type { Member } from "../../raft/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { logAtDebug } from "../platform/observe/logger.ts";
import type { RemoteCall } from "../platform/peers/peers.ts";
import { valuePart } from "../platform/state/machine.ts";
import { countCommitsAfterFork, readFork, saveFork, type SiteFork } from "./fork.ts";
import { REACH_TIMEOUT_MS } from "./recovery_report.ts";

/** How often, and for how long after the recovery, the lost members are notified. */
const NOTICE = { everyMs: 5000, forMs: 30 * 86_400_000 };
/** The timeout of one wait for a site recovery. The wait is then renewed. */
const IDLE_MS = 600_000;

/** The last recovery of a site: the epoch of its attempt, and the members that it left behind. */
interface LostSite {
  readonly epoch: Epoch;
  readonly atMs: number;
  readonly members: readonly Pick<Member, "id" | "address" | "incarnation">[];
}

/** The part of the replicated state that holds the last site recovery; null if there was none. */
export const LOST_SITE = valuePart<LostSite | null, LostSite, { readonly kind: "done" }>({
  id: 17,
  name: "lost_site",
  empty: null,
  apply: (_former, state) => ({ state, result: { kind: "done" } }),
});

/** Finds where the current history leaves the last epoch before the recovery; null while there is no open primary. */
function forkBefore(state: ClusterState, recoveryEpoch: Epoch): SiteFork | null {
  if (state.phase.kind !== "open") return null;

  // The ancestors come newest first, each with the LSN at which its successor branches off.
  for (const [epoch, lsn] of branchesOf(state, state.phase.epoch)) {
    if (epoch >= recoveryEpoch) continue;

    // A grant records an epoch's timeline and its primary (`winner`). Old grants are eventually discarded.
    const grant = grantOf(state, epoch);
    return grant ? { epoch, timeline: grant.timeline, lsn, writer: grant.winner.incarnation } : null;
  }
  return null;
}

/**
 * Sends the fork to the members of a lost site, and receives it on them. They cannot request it, because they are no
 * longer members. But they still know the survivors' keys, and so accept their calls.
 */
export class ForkNotice {
  readonly #ha: Ha;
  readonly #sendNotice: RemoteCall<SiteFork, void>;
  /** The processing of the first notice. Repeated notices share it. */
  #received: Promise<void> | null = null;

  constructor(ha: Ha) {
    this.#ha = ha;
    this.#sendNotice = ha.node.peers.define("fork", (fork: SiteFork) => this.#receiveNotice(fork));
  }

  async #receiveNotice(fork: SiteFork): Promise<void> {
    const { node, local } = this.#ha;
    // The notice concerns only a node that knows of its removal, and has a PostgreSQL instance (`local`).
    if (node.stage !== "removed" || !local) return;
    // A running server could add commits after they are counted. The notice is repeated, so wait for a later one.
    if (local.instance.processes.isOccupied()) return;

    this.#received ??= saveFork(node.config, fork).finally(() => this.#reportDivergence(fork));
    await this.#received;
  }

  /** Runs until the node stops. It does not poll unless a lost member has yet to rejoin. */
  async run(): Promise<void> {
    const { node } = this.#ha;
    const { signal } = node;
    if (node.stage === "removed") {
      // The fork only adds to the status, so no failure to read it may stop the node.
      const saved = await readFork(node.config).catch(
        logAtDebug("Could not read where this node's WAL diverged from the cluster"),
      );
      if (saved) await this.#reportDivergence(saved);
    }
    while (!signal.aborted) {
      const hasLostMembers = await node.waitFor(() => this.#lostMembers().length > 0, IDLE_MS);
      if (!hasLostMembers) continue;

      const recovery = node.state(LOST_SITE);
      const fork = recovery && forkBefore(this.#ha.state(), recovery.epoch);
      if (fork) await this.#notifyLostMembers(fork);
      await pause(node.clock, NOTICE.everyMs, signal);
    }
  }

  async #notifyLostMembers(fork: SiteFork): Promise<void> {
    const limits = { timeoutMs: REACH_TIMEOUT_MS, signal: this.#ha.node.signal };
    // Even a delivered call fails, because the response of a former member cannot be authenticated.
    const ignoreFailure = logAtDebug("Could not confirm that a removed node was told where its WAL diverged");
    await Promise.all(this.#lostMembers().map((member) => this.#sendNotice(member, fork, limits).catch(ignoreFailure)));
  }

  /** The members of the lost site that have not rejoined, and are still to be notified. */
  #lostMembers(): LostSite["members"] {
    const { node } = this.#ha;
    const lost = node.state(LOST_SITE);
    if (!lost || node.stage !== "running") return [];

    const hasNoticeExpired = Date.now() - lost.atMs > NOTICE.forMs;
    if (hasNoticeExpired) return [];
    return lost.members.filter(({ id }) => !node.peers.membership.memberOf(id));
  }

  /** Adds the number of commits that only this node has to its status. After any failure, the number is unknown. */
  async #reportDivergence(fork: SiteFork): Promise<void> {
    const { node, local } = this.#ha;
    const commits = local &&
      await countCommitsAfterFork(node.config, local.instance.wal, fork).catch(
        logAtDebug("Could not count this node's commits that are missing from the cluster"),
      );
    const count = commits ?? "an unknown number of";
    const noun = commits === 1 ? "commit" : "commits";
    const description = `Another site was promoted at LSN ${formatLsn(fork.lsn)} on timeline ${fork.timeline}. ` +
      `This node has ${count} ${noun} missing from the cluster`;
    node.provide({ divergence: () => description });
  }
}
