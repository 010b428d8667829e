import { votersOf } from "./configuration.ts";
import { grantHeldVotes, scheduleFastElection } from "./election.ts";
import { refuseHeldVotes } from "./held_votes.ts";
import { becomeProbe } from "./progress.ts";
import {
  configurationOf,
  type Core,
  endFastElections,
  resetElectionDeadline,
} from "./state.ts";
import type { NodeId } from "./types.ts";

/** A peer's process is gone: its stream broke and a reconnect was refused. */
export function onPeerGone(core: Core, peer: NodeId): void {
  core.gone.add(peer);
  const progress = core.leader?.progress.get(peer);
  if (progress) {
    progress.gone = true;
    if (progress.state.kind !== "snapshot") becomeProbe(progress);
  }
  if (core.role !== "follower" || core.leaderId !== peer) return;
  scheduleFastElection(core);
  grantHeldVotes(core);
}

/** A peer is reachable, or there is no evidence that its process is gone. */
export function onPeerPresent(core: Core, peer: NodeId): void {
  const wasGone = core.gone.delete(peer);
  const progress = core.leader?.progress.get(peer);
  if (progress) progress.gone = false;
  campaignWithMajority(core, peer);
  if (core.role !== "follower" || core.leaderId !== peer) return;
  refuseHeldVotes(core);
  if (!wasGone || !core.fast) return;
  endFastElections(core);
  resetElectionDeadline(core);
}

/** After a restart of all nodes there is no leader to wait for. If there is one, the pre-vote fails and harms nothing. */
function campaignWithMajority(core: Core, peer: NodeId): void {
  if (core.arrived === null || core.leaderId !== 0) return;
  const arrived = core.arrived.add(peer);
  const voters = votersOf(configurationOf(core));
  const here = voters.filter((id) => id === core.id || arrived.has(id));
  if (2 * here.length <= voters.length) return;
  core.arrived = null;
  scheduleFastElection(core);
}
