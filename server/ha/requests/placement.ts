import { messageOf, pause } from "../../../base/mod.ts";
import {
  type ClusterState,
  countedMembers,
  currentPrimary,
  isRuleChanging,
  type MemberId,
  newestConfig,
  primaryId,
} from "../../../pg/cluster/mod.ts";
import { cutOffFrom, isEligible, isStreaming, nextVoteChange, type Observations } from "../../../pg/policy/mod.ts";
import { logger } from "../../platform/observe/logger.ts";
import { MEMBER_TABLE } from "../../platform/state/parts.ts";
import type { Ha } from "../ha.ts";
import { dueJob, SCHEDULE } from "./schedule.ts";
import { placedNodes } from "../availability/layout.ts";
import { checkSwitchover, switchOver } from "./operator_requests.ts";
import { whyNotSettled } from "../checks/settled.ts";

const POLL_MS = 500;
const IDLE_MS = 600_000;
const CHANGE = { timeoutMs: 5000 };
/** How long the preferred zone must have been sound before it gets the primary. It doubles with each failed return. */
const RETURN_DELAY = { firstMs: 30_000, maxMs: 3_600_000 };
const LOG = logger("ha");

/** While this node leads, it keeps the votes in the primary's site, and the primary in the preferred zone. */
export class Placement {
  #soundSinceMs: number | null = null;
  #delayMs = RETURN_DELAY.firstMs;

  constructor(private readonly ha: Ha) {}

  /** Runs until the node stops. Without sites and without a preferred zone it does not poll. */
  async run(): Promise<void> {
    const { node } = this.ha;
    const hasWork = (): boolean =>
      node.raft.leadership().role === "leader" &&
      (Boolean(newestConfig(this.ha.state())?.cluster.preferredZone) ||
        node.state(MEMBER_TABLE).values().some(({ site }) => site));
    while (!node.signal.aborted) {
      if (!hasWork()) this.#soundSinceMs = null;
      if (!await node.waitFor(hasWork, IDLE_MS)) continue;
      try {
        if (await this.#moveVote()) continue;
        await this.#returnPrimary();
      } catch (error) {
        LOG.debug("A move of the votes or of the primary is tried again", { error: messageOf(error) });
      }
      await pause(node.clock, POLL_MS, node.signal);
    }
  }

  async #moveVote(): Promise<boolean> {
    const { raft, id: leader } = this.ha.node;
    // A new leader may not have applied the last switch of site yet (R10).
    await this.ha.confirm();
    const change = nextVoteChange(this.ha.state(), placedNodes(this.ha), leader);
    if (!change) return false;
    const { kind, id } = change;
    if (kind === "promote") await raft.promoteMember(id, "voter", CHANGE);
    else if (kind === "demote") await raft.demoteMember(id, CHANGE);
    else await raft.transferLeadership(id, CHANGE);
    LOG.info("The votes follow the primary's site", { step: kind, peer: id });
    return true;
  }

  async #returnPrimary(): Promise<void> {
    const ha = this.ha;
    const target = this.#returnTarget();
    const nowMs = ha.node.clock.nowMs();
    this.#soundSinceMs = target === null ? null : this.#soundSinceMs ?? nowMs;
    if (target === null || nowMs - (this.#soundSinceMs ?? nowMs) < this.#delayMs) return;
    checkSwitchover(ha, target);
    this.#soundSinceMs = null;
    this.#delayMs = Math.min(2 * this.#delayMs, RETURN_DELAY.maxMs);
    LOG.info(`Switching over to ${ha.node.nameOf(target)}, which is in the preferred zone`);
    await switchOver(ha.asLeaderOf(ha.node.raft.leadership().term), target, currentPrimary(ha.state())?.id);
    this.#delayMs = RETURN_DELAY.firstMs;
  }

  #returnTarget(): MemberId | null {
    const ha = this.ha;
    const [state, observations] = [ha.state(), ha.reports.observations()];
    const members = new Map([...state.members].filter(([, { isRemote }]) => !isRemote));
    const isBusy = dueJob(ha.node.state(SCHEDULE), Date.now()) ||
      whyNotSettled({ ...state, members }, observations, null);
    return isBusy ? null : preferredSuccessors(state, observations)[0] ?? null;
  }
}

/** The standbys of the preferred zone that could get the primary back; none if it is there, or must stay. */
function preferredSuccessors(state: ClusterState, observations: Observations): MemberId[] {
  const zone = newestConfig(state)?.cluster.preferredZone;
  if (
    !zone || state.paused || isRuleChanging(state) || state.members.get(primaryId(state))?.zone === zone
  ) return [];
  return countedMembers(state).filter((one) =>
    one.zone === zone && isEligible(one) && isStreaming(observations, one.id) &&
    cutOffFrom(observations, one.id).length === 0
  )
    .sort((a, b) => b.tags.failoverPriority - a.tags.failoverPriority).map(({ id }) => id);
}
