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
  type CopyIncarnation,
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

/** Where the cluster has left the lost site's history. */
interface Fork {
  readonly epoch: Epoch;
  readonly timeline: Timeline;
  readonly lsn: Lsn;
  /** The copy that was that epoch's primary. */
  readonly writer: CopyIncarnation;
}

/** A member of the lost site keeps the fork in this file. */
export const FORK_FILE = "fork.json";

async function readFork({ node }: NodeConfig): Promise<Fork | null> {
  return JSON.parse(await readTextFileIfExists(join(node.dataDir, FORK_FILE)) ?? "null");
}

/** Root calls this too, so it opens no file of the node's user. */
export async function requireFork({ node }: NodeConfig): Promise<void> {
  if (await pathExists(join(node.dataDir, FORK_FILE))) return;
  throw new Error(
    "No recovered site has told this node where its history forks. Let it run until pgraft ctl status counts its commits, or leave --rewind out",
  );
}

/**
 * Copies the WAL of a stopped copy to `aside`, and returns the state with which its next agent rewinds it (R48). The
 * epochs and timelines that the lost site began by itself mean nothing to the cluster, so a copy with one has no position.
 * Returns a reason if the copy must be kept whole.
 */
export async function prepareRewind(
  config: NodeConfig,
  { wal }: Instance,
  aside: string,
): Promise<Result<Partial<DurableState>>> {
  const fork = present(await readFork(config), "the fork");
  const { incarnation, epoch, rewound } = await loadDurableState(join(config.node.dataDir, "ha"));
  if (await countBeyond(config, wal, fork) === null) {
    return { ok: false, reason: "its WAL does not reach back to the fork" };
  }
  const isShort = ((await readWalEnd(config))?.lsn ?? 0) < fork.lsn;
  // Its tables may have changes that its WAL no longer describes (R38).
  if (isShort && fork.writer === incarnation) return { ok: false, reason: "its disk may have lost WAL" };
  await wal.copyTo(aside);
  const isKnown = epoch >= fork.epoch && rewound === 0 && await wal.newestTimeline() === fork.timeline;
  const position = isKnown ? { epoch: fork.epoch } : { epoch: UNGRANTED, forkLsn: fork.lsn };
  return { ok: true, value: { incarnation, ...position } };
}

function forkBefore(state: ClusterState, epoch: Epoch): Fork | null {
  if (state.phase.kind !== "open") return null;
  const [parent = 0, lsn = 0] = [...branchesOf(state, state.phase.epoch)].find(([one]) => one < epoch) ?? [];
  const grant = grantOf(state, parent);
  return grant ? { epoch: parent, timeline: grant.timeline, lsn, writer: grant.winner.incarnation } : null;
}

/**
 * Tells the members of a lost site where the histories fork, so that each can count the commits beyond (R48). They
 * can't ask, because they are no members any more. But they still know the keys of those that went on.
 */
export class ForkNotice {
  readonly #ha: Ha;
  readonly #tell: RemoteCall<Fork, void>;
  #counting: Promise<void> | null = null;

  constructor(ha: Ha) {
    this.#ha = ha;
    this.#tell = ha.node.peers.define("fork", (fork: Fork) => {
      // A server that still runs could add commits.
      if (ha.node.stage !== "removed" || !ha.local || ha.local.instance.processes.isOccupied()) return;
      return this.#counting ??= writePrivateFile(join(ha.node.config.node.dataDir, FORK_FILE), JSON.stringify(fork))
        .finally(() => this.#describe(fork));
    });
  }

  /** Runs until the node stops. It does not poll unless a lost member is still away. */
  async run(): Promise<void> {
    const { node } = this.#ha;
    const { signal } = node;
    const told = node.stage === "removed" && await readFork(node.config).catch(() => null);
    if (told) await this.#describe(told);
    while (!signal.aborted) {
      if (!await node.waitFor(() => this.#away().length > 0, IDLE_MS)) continue;
      const fork = forkBefore(this.#ha.state(), node.state(LOST_SITE)?.epoch ?? 0);
      const limits = { timeoutMs: REACH_TIMEOUT_MS, signal };
      // Every call fails, because the answer of a former member proves nothing.
      if (fork) {
        await Promise.all(
          this.#away().map((one) =>
            this.#tell(one, fork, limits).catch(logAtDebug("A former member was told of the fork"))
          ),
        );
      }
      await pause(node.clock, NOTICE.everyMs, signal);
    }
  }

  #away(): LostSite["members"] {
    const { node } = this.#ha;
    const lost = node.state(LOST_SITE);
    if (!lost || node.stage !== "running" || Date.now() - lost.atMs > NOTICE.forMs) return [];
    return lost.members.filter(({ id }) => !node.peers.membership.memberOf(id));
  }

  async #describe(fork: Fork): Promise<void> {
    const { node, local } = this.#ha;
    const commits = local && await countBeyond(node.config, local.instance.wal, fork).catch(() => null);
    node.leftBehind = `Another site went on from ${formatLsn(fork.lsn)} of timeline ${fork.timeline}. ` +
      `This node holds ${commits ?? "an unknown number of"} commit${commits === 1 ? "" : "s"} that the cluster lacks`;
  }
}

/** Null if the copy's WAL does not lead through the fork's timeline, or is gone. */
async function countBeyond(config: NodeConfig, wal: Instance["wal"], fork: Fork): Promise<number | null> {
  const end = await readWalEnd(config);
  if (!end) return null;
  let timeline = await wal.timelineAt(end.lsn) ?? 0;
  while (timeline !== fork.timeline) {
    const start = await wal.history(timeline);
    if (!start || start.switchLsn < fork.lsn || start.parent >= timeline) return null;
    timeline = start.parent;
  }
  return end.lsn <= fork.lsn ? 0 : (await wal.countDiscardedWal(fork.lsn))?.commits ?? null;
}
