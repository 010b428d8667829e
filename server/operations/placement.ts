/**
 * The leader's background loop for failure domains. It moves the Raft votes to the primary's site after a site switch,
 * and switches back to the preferred zone once a standby there has been healthy for a while. It also takes the vote of
 * a node that has become a read replica.
 *
 * A site is a location, such as a region, and zones divide it. Only the primary's site votes, so that its quorum does
 * not depend on another site. See R47 in docs/internals/rules.md.
 *
 * @module
 */
import { messageOf, pause } from "../../base/mod.ts";
import {
  type ClusterState,
  countedMembers,
  currentPrimary,
  isCoreMember,
  isRuleChanging,
  mayBePromoted,
  mayVote,
  type MemberId,
  newestConfig,
  primaryId,
} from "../../pg/cluster/mod.ts";
import { cutOffFrom, isStreaming, nextVoteChange, type Observations } from "../../pg/policy/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { logger } from "../platform/observe/logger.ts";
import { MEMBER_TABLE } from "../platform/state/member_table.ts";
import { placedNodes } from "../status/failure_domains.ts";
import { whyNotSettled } from "../status/preflight.ts";
import { dueJob, SCHEDULE } from "./schedule.ts";
import { checkSwitchover, switchOver } from "./switchover.ts";

const POLL_MS = 500;
const IDLE_MS = 600_000;
const MEMBERSHIP_CHANGE = { timeoutMs: 5000 };
/** How long the preferred zone must be ready before it gets the primary. The delay doubles after each failure. */
const RETURN_DELAY = { firstMs: 30_000, maxMs: 3_600_000 };
const LOG = logger("ha");

/** While this node leads, it keeps the votes in the primary's site, and the primary in the preferred zone. */
export class Placement {
  /** Since when a switchover to the preferred zone has been possible; null while it is not. */
  #readySinceMs: number | null = null;
  #delayMs = RETURN_DELAY.firstMs;

  constructor(private readonly ha: Ha) {}

  /** Runs until the node stops. Without sites and without a preferred zone it does not poll. */
  async run(): Promise<void> {
    const { node } = this.ha;
    const hasWork = (): boolean => {
      if (node.raft.leadership().role !== "leader") return false;
      if (newestConfig(this.ha.state())?.cluster.preferredZone) return true;
      if (hasVotingReplica(this.ha)) return true;
      return node.state(MEMBER_TABLE).values().some(({ site }) => site);
    };

    while (!node.signal.aborted) {
      // Readiness must be observed without a gap, so it starts over after a loss of leadership.
      if (!hasWork()) this.#readySinceMs = null;
      if (!await node.waitFor(hasWork, IDLE_MS)) continue;
      try {
        // The votes come first. They move one at a time, without a pause in between.
        if (await this.#moveVote()) continue;
        await this.#switchToPreferredZone();
      } catch (error) {
        // Each round starts from the current state, so any error is safe to retry.
        LOG.debug("Could not move Raft votes to the primary's site, or the primary to the preferred zone; retrying", {
          error: messageOf(error),
        });
      }
      await pause(node.clock, POLL_MS, node.signal);
    }
  }

  /** Makes one change to the Raft group. Returns false if none is needed. */
  async #moveVote(): Promise<boolean> {
    const { raft, id: leader } = this.ha.node;
    // A new leader may not have applied the last switch of site yet, and would move the votes back.
    await this.ha.confirm();
    const change = nextVoteChange(this.ha.state(), placedNodes(this.ha), leader);
    if (!change) return false;

    const { kind, id } = change;
    if (kind === "promote") await raft.promoteMember(id, "voter", MEMBERSHIP_CHANGE);
    else if (kind === "demote") await raft.demoteMember(id, MEMBERSHIP_CHANGE);
    else await raft.transferLeadership(id, MEMBERSHIP_CHANGE);
    LOG.info("raft_roles_adjusted", "Changed the voting nodes or the Raft leader", {
      step: kind,
      peer: id,
    });
    return true;
  }

  /** Switches over to the preferred zone, if it has been ready for long enough. */
  async #switchToPreferredZone(): Promise<void> {
    const ha = this.ha;
    const target = this.#chooseTarget();
    if (target === null) {
      this.#readySinceMs = null;
      return;
    }

    const nowMs = ha.node.clock.nowMs();
    this.#readySinceMs ??= nowMs;
    if (nowMs - this.#readySinceMs < this.#delayMs) return;

    // This throws if the switchover would be refused. That disturbs no client, so the delay stays as it is.
    checkSwitchover(ha, target);

    // Double the delay now, in case the switchover fails. A success resets it.
    this.#readySinceMs = null;
    this.#delayMs = Math.min(2 * this.#delayMs, RETURN_DELAY.maxMs);
    LOG.info("preferred_zone_switchover", `Switching over to ${ha.node.nameOf(target)} in the preferred zone`);
    await switchOver(ha.asLeaderOf(ha.node.raft.leadership().term), target, currentPrimary(ha.state())?.id);
    this.#delayMs = RETURN_DELAY.firstMs;
  }

  /** Returns the standby to switch over to; null if there is none, or the primary's site is busy or degraded. */
  #chooseTarget(): MemberId | null {
    const ha = this.ha;
    const state = ha.state();
    const observations = ha.reports.observations();
    const members = new Map([...state.members].filter(([, member]) => isCoreMember(member)));
    // An operator's job takes precedence.
    if (dueJob(ha.node.state(SCHEDULE), Date.now()) !== null) return null;
    if (whyNotSettled({ ...state, members }, observations, null) !== null) return null;
    return preferredSuccessors(state, observations)[0] ?? null;
  }
}

function hasVotingReplica(ha: Ha): boolean {
  // This runs at every change of Raft's state, so the cheap check comes first.
  return !ha.state().members.values().every(mayVote) && !placedNodes(ha).every(mayVote);
}

/** Lists the promotable standbys in the preferred zone, highest priority first; empty if no switchover is due. */
function preferredSuccessors(state: ClusterState, observations: Observations): MemberId[] {
  const zone = newestConfig(state)?.cluster.preferredZone;
  if (!zone) return [];
  // Leave the primary alone during a pause, and while its set of synchronous standbys is changing.
  if (state.paused || isRuleChanging(state)) return [];
  if (state.members.get(primaryId(state))?.zone === zone) return [];

  return countedMembers(state)
    .filter((member) => member.zone === zone && mayBePromoted(member))
    .filter(({ id }) => isStreaming(observations, id) && cutOffFrom(observations, id).length === 0)
    .sort((a, b) => b.tags.failoverPriority - a.tags.failoverPriority)
    .map(({ id }) => id);
}
