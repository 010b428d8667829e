/**
 * What happens to the members of a lost site after another site was recovered without them (R48). When they come back,
 * they are told where the two WAL histories fork. They can then report how many commits only they have, and be rewound
 * instead of cloned.
 *
 * @module
 */
import { join } from "node:path";
import {
  formatLsn,
  type Lsn,
  pathExists,
  pause,
  present,
  readTextFileIfExists,
  type Result,
  writePrivateFile,
} from "../../base/mod.ts";
import { loadDurableState } from "../../pg/agent/mod.ts";
import {
  branchesOf,
  type ClusterState,
  type DataIncarnation,
  type Epoch,
  grantOf,
  type Timeline,
} from "../../pg/cluster/mod.ts";
import type { Instance } from "../../pg/instance/mod.ts";
import { type DurableState, UNGRANTED } from "../../pg/policy/mod.ts";
import type { Member } from "../../raft/mod.ts";
import type { Ha } from "../ha/ha.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { logAtDebug } from "../platform/observe/logger.ts";
import type { RemoteCall } from "../platform/peers/peers.ts";
import { valuePart } from "../platform/state/machine.ts";
import { REACH_TIMEOUT_MS, readWalEnd } from "./site_recovery.ts";

/** How often, and for how long after the recovery, the lost members are notified. */
const NOTICE = { everyMs: 5000, forMs: 30 * 86_400_000 };
const IDLE_MS = 600_000;

/** The last recovery of a site: the epoch of its attempt, and the members that it left behind. */
interface LostSite {
  readonly epoch: Epoch;
  readonly atMs: number;
  readonly members: readonly Pick<Member, "id" | "address" | "incarnation">[];
}

export const LOST_SITE = valuePart<LostSite | null, LostSite, { readonly kind: "done" }>({
  id: 17,
  name: "lost_site",
  empty: null,
  apply: (_former, state) => ({ state, result: { kind: "done" } }),
});

/** The point at which the cluster's WAL diverges from the lost site's. */
interface Fork {
  readonly epoch: Epoch;
  readonly timeline: Timeline;
  readonly lsn: Lsn;
  /** The data directory that was the primary in that epoch. */
  readonly writer: DataIncarnation;
}

/** A member of the lost site keeps the fork in this file. */
export const FORK_FILE = "fork.json";

async function readFork({ node }: NodeConfig): Promise<Fork | null> {
  return JSON.parse(await readTextFileIfExists(join(node.dataDir, FORK_FILE)) ?? "null");
}

/** Throws unless the node has been told of the fork. Root calls this too, so it opens no file. */
export async function requireFork({ node }: NodeConfig): Promise<void> {
  if (await pathExists(join(node.dataDir, FORK_FILE))) return;
  throw new Error(
    "No recovered site has told this node where its history forks. Let it run until pgraft ctl status counts its commits, or leave --rewind out",
  );
}

/**
 * Copies the WAL of a stopped server to `aside`, and returns the state with which its next agent rewinds it (R48).
 * Returns a reason instead if the data directory cannot be rewound, and must be preserved.
 */
export async function prepareRewind(
  config: NodeConfig,
  { wal }: Instance,
  aside: string,
): Promise<Result<Partial<DurableState>>> {
  const fork = present(await readFork(config), "the fork");
  const { incarnation, epoch, rewound } = await loadDurableState(join(config.node.dataDir, "ha"));
  if (await countCommitsAfterFork(config, wal, fork) === null) {
    return { ok: false, reason: "its WAL does not reach back to the fork" };
  }

  const end = await readWalEnd(config);
  const endsBeforeFork = (end?.lsn ?? 0) < fork.lsn;
  // Its tables may have changes that its WAL no longer describes (R38).
  if (endsBeforeFork && fork.writer === incarnation) return { ok: false, reason: "its disk may have lost WAL" };

  await wal.copyTo(aside);

  // Epochs and timelines that the lost site began on its own mean nothing to the cluster, so they give no position.
  const isOnForkTimeline = epoch >= fork.epoch && rewound === 0 && await wal.newestTimeline() === fork.timeline;
  const position = isOnForkTimeline ? { epoch: fork.epoch } : { epoch: UNGRANTED, forkLsn: fork.lsn };
  return { ok: true, value: { incarnation, ...position } };
}

/** Finds where the current history leaves the last epoch before the recovery; null while there is no open primary. */
function forkBefore(state: ClusterState, epoch: Epoch): Fork | null {
  if (state.phase.kind !== "open") return null;
  const branchPoints = [...branchesOf(state, state.phase.epoch)];
  const [parent = 0, lsn = 0] = branchPoints.find(([ancestor]) => ancestor < epoch) ?? [];
  const grant = grantOf(state, parent);
  return grant ? { epoch: parent, timeline: grant.timeline, lsn, writer: grant.winner.incarnation } : null;
}

/**
 * Sends the fork to the members of a lost site, and receives it on them. They cannot request it, because they are no
 * longer members. But they still know the survivors' keys, and so accept their calls.
 */
export class ForkNotice {
  readonly #ha: Ha;
  readonly #sendNotice: RemoteCall<Fork, void>;
  /** The processing of the first notice. Repeated notices share it. */
  #received: Promise<void> | null = null;

  constructor(ha: Ha) {
    this.#ha = ha;
    this.#sendNotice = ha.node.peers.define("fork", (fork: Fork) => {
      // A server that still runs could add commits.
      if (ha.node.stage !== "removed" || !ha.local || ha.local.instance.processes.isOccupied()) return;
      const path = join(ha.node.config.node.dataDir, FORK_FILE);
      this.#received ??= writePrivateFile(path, JSON.stringify(fork)).finally(() => this.#reportDivergence(fork));
      return this.#received;
    });
  }

  /** Runs until the node stops. It does not poll unless a lost member has yet to rejoin. */
  async run(): Promise<void> {
    const { node } = this.#ha;
    const { signal } = node;
    if (node.stage === "removed") {
      // The fork only adds to the status, so no failure to read it may stop the node.
      const saved = await readFork(node.config).catch(logAtDebug("Could not read the saved fork"));
      if (saved) await this.#reportDivergence(saved);
    }
    while (!signal.aborted) {
      if (!await node.waitFor(() => this.#lostMembers().length > 0, IDLE_MS)) continue;
      const fork = forkBefore(this.#ha.state(), node.state(LOST_SITE)?.epoch ?? 0);
      if (fork) await this.#notifyLostMembers(fork);
      await pause(node.clock, NOTICE.everyMs, signal);
    }
  }

  async #notifyLostMembers(fork: Fork): Promise<void> {
    const limits = { timeoutMs: REACH_TIMEOUT_MS, signal: this.#ha.node.signal };
    // Even a delivered call fails, because the response of a former member cannot be authenticated.
    const ignoreFailure = logAtDebug("A former member was told of the fork");
    await Promise.all(this.#lostMembers().map((member) => this.#sendNotice(member, fork, limits).catch(ignoreFailure)));
  }

  #lostMembers(): LostSite["members"] {
    const { node } = this.#ha;
    const lost = node.state(LOST_SITE);
    if (!lost || node.stage !== "running" || Date.now() - lost.atMs > NOTICE.forMs) return [];
    return lost.members.filter(({ id }) => !node.peers.membership.memberOf(id));
  }

  /** Adds the number of commits that only this node has to its status. After any failure, the number is unknown. */
  async #reportDivergence(fork: Fork): Promise<void> {
    const { node, local } = this.#ha;
    const commits = local &&
      await countCommitsAfterFork(node.config, local.instance.wal, fork).catch(
        logAtDebug("Could not count the commits after the fork"),
      );
    node.leftBehind = `Another site went on from ${formatLsn(fork.lsn)} of timeline ${fork.timeline}. ` +
      `This node holds ${commits ?? "an unknown number of"} commit${commits === 1 ? "" : "s"} that the cluster lacks`;
  }
}

/** Counts the local commits after the fork; null if the local WAL does not descend from it, or has been removed. */
async function countCommitsAfterFork(config: NodeConfig, wal: Instance["wal"], fork: Fork): Promise<number | null> {
  const end = await readWalEnd(config);
  if (!end) return null;

  // Walk back through the timelines that the lost site began after the fork.
  let timeline = await wal.timelineAt(end.lsn) ?? 0;
  while (timeline !== fork.timeline) {
    const start = await wal.history(timeline);
    if (!start || start.switchLsn < fork.lsn || start.parent >= timeline) return null;
    timeline = start.parent;
  }

  if (end.lsn <= fork.lsn) return 0;
  const discarded = await wal.countDiscardedWal(fork.lsn);
  return discarded?.commits ?? null;
}
