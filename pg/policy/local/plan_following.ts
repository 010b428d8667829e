/**
 * Plans the steps that make a node a streaming standby of the epoch's primary. The grants, and not PostgreSQL's
 * timelines, decide whether its WAL is part of that primary's history (R29, T27).
 *
 *     old epoch  ----A----+----B      A standby whose WAL ends at A can follow. One at B has diverged, and is
 *                         |           rewound to the fork. One whose history is unknown is cloned.
 *     new epoch           +--------
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import {
  type ClusterState,
  type Epoch,
  hasLostOwnWal,
  holdsLostWal,
  isBeyondBranch,
  mayBeAcknowledged,
  type MemberId,
  nameOf,
  newestRule,
  type Position,
  positionOf,
  recordOf,
  relationTo,
  takesPartInFailover,
} from "../../cluster/mod.ts";
import { lacksSpaceForWal } from "./disk_space.ts";
import {
  type ActiveEpoch,
  hasData,
  isRegisteredDataDir,
  isUngrantedTimeline,
  knownPosition,
  markDataUngranted,
  positionOnDisk,
} from "./local_data.ts";
import { planIdleSlots, planLogins, planSlots } from "./plan_access.ts";
import { planClone, planRewind } from "./plan_rebuild.ts";
import type { ServerView, StandbyServer } from "./server_view.ts";
import { type AgentStep, HEALTHY_IDLE, idle, stopBrokenServer } from "./steps.ts";
import type { LocalView } from "./view.ts";

/**
 * The next step of a member that is not the epoch's winner. Epochs decide whether it follows, rewinds or clones (R29).
 *
 * A member without data clones, and so does one that must replace its data directory, once the epoch is open. A data
 * directory that may have the only trace of acknowledged commits is kept as it is (R38). For any other, the steps lead
 * to a running standby: a broken server or a primary is stopped, and a stopped one is started. {@linkcode planStandby}
 * then compares its history with the epoch's.
 */
export function planFollowing(state: ClusterState, active: ActiveEpoch, view: LocalView): AgentStep {
  if (!hasData(state, view)) return planClone(state, active, view);
  const { phase } = active;
  const preservation = planPreservingLostWal(state, active, view);
  // Before the epoch opens, this standby may be the only one that can confirm the barrier (R21). So a reinit waits
  // for the opening, unless the standby cannot stream without it.
  const cannotStream = preservation !== null || view.starts.crashLoop !== null || view.rejoin.jobFailure !== null;
  const mayClone = (phase.kind === "open" || cannotStream) && view.server.kind !== "primary";
  if (view.rejoin.reinit !== "none" && mayClone) return planClone(state, active, view);
  if (preservation) return preservation;

  const { server } = view;
  // A node in another site waits for the opening. If the winner fails before that, the node has none of its WAL, and
  // needs no rewind over the link between the sites (R46).
  const isInOtherSite = state.members.get(view.id)?.isRemote;
  const awaitsOpening = phase.kind === "granted" && isInOtherSite &&
    view.saved.upstream === null;
  if (awaitsOpening && (server.kind === "stopped" || server.kind === "standby")) {
    return idle("awaits_opening");
  }

  switch (server.kind) {
    case "starting":
      return planStarting(state, active, view, server);
    case "hung":
    case "leftovers":
      return stopBrokenServer(server);
    case "primary": {
      // A server promoted without a grant is stopped at once, even during a pause (R33).
      const why = `${nameOf(state, active.grant.winner.id)} is the primary`;
      return markDataUngranted(state, view, server.timeline) ?? { kind: "stop", mode: "immediate", why };
    }
    case "stopped":
      return planStopped(state, active, view, server);
    case "standby":
      return planStandby(state, active, view, server);
  }
}

/** Starts a stopped server. One that keeps failing is retried with backoff, or cloned if its files are the cause. */
function planStopped(
  state: ClusterState,
  active: ActiveEpoch,
  view: LocalView,
  server: Extract<ServerView, { kind: "stopped" }>,
): AgentStep {
  const { crashLoop } = view.starts;
  if (crashLoop && isProvenUnusable(state, active, view, server)) return planClone(state, active, view);
  if (crashLoop && !crashLoop.isRetryDue) return idle({ kind: "start_failed", text: crashLoop.error });
  return mayStartLater(state, active, view) ? idle("start_delayed") : { kind: "start" };
}

/**
 * Protects WAL that the primary once sent but then lost, as through disk damage. It may hold acknowledged commits that
 * no other node has, so the data stays untouched and closed to clients until an operator decides (R38). Returns null if
 * no such WAL is known.
 */
function planPreservingLostWal(
  state: ClusterState,
  { phase }: ActiveEpoch,
  view: LocalView,
): AgentStep | null {
  const { epoch } = phase;
  const { server, saved, rendered } = view;
  // A server that does not start reports no position, but it may be the only one that has this WAL.
  const cannotStart = server.kind === "stopped" && view.starts.crashLoop !== null;
  const isDisconnected = server.kind === "standby" && saved.upstream === null;
  if (!cannotStart && !isDisconnected) return null;

  const position = positionOnDisk(state, view);
  if (position === null || !holdsLostWal(state, position, epoch)) return null;
  if (server.kind === "standby" && rendered.hba !== "closed") return { kind: "close" };
  return { kind: "keep", why: { kind: "holds_lost_wal", position } };
}

/**
 * Whether a start should wait, so that it slows neither the takeover nor the clients that reconnect after it. Enough
 * others must be able to confirm commits.
 */
function mayStartLater(
  state: ClusterState,
  { phase, grant }: ActiveEpoch,
  { id, elapsed, deadlines }: LocalView,
): boolean {
  const delayMs = phase.kind === "granted" ? deadlines.rejoinDelayMs : deadlines.startDelayMs;
  if (elapsed.phaseMs >= delayMs) return false;
  const rule = newestRule(state);
  if (!rule) return false;
  // The standbys that reported a WAL position during the failover are expected to follow the winner.
  const sealed = recordOf(state, phase.epoch)?.sealed ?? [];
  const others = sealed.filter((seal) =>
    seal.id !== id && seal.id !== grant.winner.id && seal.position !== null &&
    takesPartInFailover(state.members.get(seal.id))
  );
  return others.length >= Math.max(1, rule.required);
}

/**
 * The step for a server that is still in recovery. A rewound data directory becomes consistent only with WAL from the
 * history that it was rewound to (R29). Until then its data is unusable, so it must not confirm commits.
 */
function planStarting(
  state: ClusterState,
  active: ActiveEpoch,
  view: LocalView,
  { end, replayLsn }: Extract<ServerView, { kind: "starting" }>,
): AgentStep {
  const { saved, rendered } = view;
  const { noProgressMs } = view.elapsed;
  const { epoch } = active.phase;
  const { winner } = active.grant;
  // Without a rewind, WAL that ends before the consistent point is damaged (R41).
  if (saved.rewound === 0) return end?.isShort ? planClone(state, active, view) : idle("starting");
  // It was rewound to an earlier primary, whose WAL the current one may not have.
  if (saved.rewound !== epoch) return planClone(state, active, view);
  if (saved.upstream === null || rendered.upstream === null) {
    return { kind: "recover_from", epoch, upstream: winner.id };
  }
  if (!end?.isShort) return idle("recovering_rewind");

  // It needs more WAL to become consistent. Clone if that WAL is gone, or if replay has begun and then stalled.
  const isReplaying = noProgressMs < view.deadlines.stuckMs;
  const fetchOrClone = planMissingWal(state, active, view, { endLsn: end.lsn, replayLsn: replayLsn ?? 0, isReplaying });
  if (fetchOrClone) return fetchOrClone;
  const hasStalled = replayLsn !== undefined && noProgressMs >= view.deadlines.rewoundNoProgressMs;
  return hasStalled ? planClone(state, active, view) : idle("recovering_rewind");
}

/** How far WAL from the archive may be ahead of replay. It bounds the disk space. */
export const FETCH_AHEAD_BYTES = 128 << 20;

/**
 * If the upstream has removed the WAL that comes next, fetches it from the archive, or else clones (R41). Returns null
 * if no WAL is known to be missing, or if replay must advance first. `replayLsn` is 0 before replay begins.
 */
function planMissingWal(
  state: ClusterState,
  active: ActiveEpoch,
  view: LocalView,
  { endLsn, replayLsn, isReplaying }: { readonly endLsn: Lsn; readonly replayLsn: Lsn; readonly isReplaying: boolean },
): AgentStep | null {
  const toLsn = view.peers.upstreamOldestLsn;
  const { mayFetchWal } = view.walFetch;
  const { grant } = active;
  const { epoch } = active.phase;
  const hasGap = toLsn !== null && endLsn < toLsn;
  if (!hasGap || !grant.promoted) return null;
  if (!mayFetchWal) return planClone(state, active, view);

  // The last fetch added no complete record. That record may continue in the upstream's first segment, which PostgreSQL
  // requests when replay gets there.
  if (isReplaying && view.walFetch.fetchedFromLsn === endLsn) return null;
  const mayFetchMore = replayLsn === 0 || endLsn - replayLsn < FETCH_AHEAD_BYTES;
  return mayFetchMore ? { kind: "fetch_wal", epoch, fromLsn: endLsn, toLsn } : null;
}

/**
 * Whether the files of a server that does not start prove that it could not follow even if it did. Failed starts
 * alone prove nothing: the cause may be a permission or a missing library.
 */
function isProvenUnusable(
  state: ClusterState,
  { phase }: ActiveEpoch,
  view: LocalView,
  { end }: Extract<ServerView, { kind: "stopped" }>,
): boolean {
  const { epoch } = phase;
  const { rewound } = view.saved;
  if (!end) return false;
  // Rewound data is expected to lack WAL, but only the primary that it was rewound to can supply it.
  if (rewound > 0) return end.isShort && rewound !== epoch;
  if (end.isShort || isUngrantedTimeline(state, view, end.timeline)) return true;
  return lacksOwnWal(state, view, positionOf(state, view.saved.epoch, end.lsn), epoch);
}

/** Whether this is a former primary that has lost WAL which it wrote (R38). */
function lacksOwnWal(state: ClusterState, { id, saved }: LocalView, position: Position, epoch: Epoch): boolean {
  const local = { id, incarnation: saved.incarnation ?? 0 };
  return saved.epoch === position.epoch && hasLostOwnWal(state, local, position, epoch);
}

/** Keeps a standby on the right upstream, or disconnects it so that its history can be compared. */
function planStandby(state: ClusterState, active: ActiveEpoch, view: LocalView, server: StandbyServer): AgentStep {
  const { grant } = active;
  const { epoch } = active.phase;
  const { saved, rendered } = view;
  const registration = planDataDirRegistration(state, active, view);
  if (registration) return registration;
  // A standby that streams in this epoch has the primary's history, so it can be the upstream too.
  const upstream = view.peers.cascade ?? grant.winner.id;
  const follows = saved.upstream?.id === upstream && saved.upstream.epoch === epoch;
  if (follows && !isUngrantedTimeline(state, view, server.timeline)) {
    // The agent may have crashed after saving the upstream and before configuring PostgreSQL. The step is idempotent.
    if (rendered.upstream?.epoch !== epoch) {
      return { kind: "follow", epoch, upstream };
    }
    return server.streaming ? planStreaming(state, view, server) : planReconnecting(state, active, view, server);
  }

  // Disconnect first: the position must stop growing before a decision rests on it.
  if (saved.upstream !== null || server.receiver) return { kind: "cut_upstream" };
  return planDisconnected(state, active, view, server, upstream);
}

/**
 * Compares the final position of a disconnected standby with the epoch's history: it follows, rewinds or clones (R29).
 */
function planDisconnected(
  state: ClusterState,
  active: ActiveEpoch,
  view: LocalView,
  server: StandbyServer,
  upstream: MemberId,
): AgentStep {
  const { epoch } = active.phase;
  const { saved } = view;
  // A node that returns from a lost site may have WAL of epochs that this cluster never saw. It cannot be compared, so
  // it is rewound (R48).
  if (saved.forkLsn !== undefined) {
    return server.replayDone
      ? planRewind(state, active, view, { sinceLsn: saved.forkLsn, mayBeAcknowledged: true })
      : { kind: "unblock_replay" };
  }
  if (isUngrantedTimeline(state, view, server.timeline)) return planClone(state, active, view);

  // A diverged tail that is not replayed yet would go unnoticed, and count as WAL of the new epoch (T12).
  const position = knownPosition(state, view);
  if (position === null) return idle("reading_wal");

  const relation = relationTo(state, position, epoch);
  if (relation.kind === "prefix") {
    // A former primary that has lost WAL may have changes in its tables that no WAL describes (R38).
    return lacksOwnWal(state, view, position, epoch)
      ? planClone(state, active, view)
      : { kind: "follow", epoch, upstream };
  }
  if (relation.kind === "unknown") return planClone(state, active, view);

  // pg_rewind takes the replayed position for the end of WAL.
  if (!server.replayDone) return { kind: "unblock_replay" };
  return planRewind(state, active, view, {
    sinceLsn: relation.sinceLsn,
    mayBeAcknowledged: mayBeAcknowledged(state, position, epoch),
  });
}

/** Opens a streaming standby to readers, and keeps it ready for a promotion. */
function planStreaming(state: ClusterState, view: LocalView, { unanswered }: StandbyServer): AgentStep {
  const { rendered } = view;
  if (view.starts.isHotStandbyDue && state.phase.kind === "open") {
    return { kind: "stop", mode: "fast", why: "Restarting with hot standby enabled so that clients can read" };
  }
  if (unanswered) return idle({ kind: "error", text: unanswered });
  // Rule 0 is a placeholder in `synchronous_standby_names` that matches no standby. With an empty list, a promoted
  // server would acknowledge commits alone (R5).
  if (rendered.rule !== 0) return { kind: "set_rule", rule: null };

  // Open only after streaming starts: clients must not read commits that only an old primary has (T21).
  if (rendered.hba !== "open") return { kind: "open" };
  return planLogins(state, view) ?? planSlots(state, view) ?? planIdleSlots(state, view) ?? HEALTHY_IDLE;
}

/**
 * Removes what keeps a configured standby from streaming. PostgreSQL asks for a stream only when it has replayed all
 * local WAL (R40).
 */
function planReconnecting(state: ClusterState, active: ActiveEpoch, view: LocalView, server: StandbyServer): AgentStep {
  const { endLsn, isEndKnown, replayLsn, replayDone, timeline } = server;
  // Readers that block replay are terminated only if commits on the primary are waiting for this standby.
  if (server.isReplayBlocked && view.peers.areCommitsWaiting) return { kind: "unblock_replay" };

  if (isEndKnown) {
    // WAL on an old timeline beyond the fork keeps PostgreSQL from switching to the new timeline.
    if (isBeyondBranch(state, view.saved.epoch, timeline, endLsn)) return planClone(state, active, view);
    const fetchOrClone = planMissingWal(state, active, view, { endLsn, replayLsn, isReplaying: !replayDone });
    if (fetchOrClone) return fetchOrClone;
  }
  // Stay ready for a promotion even without a stream, as long as the server answers queries.
  if (!server.unanswered) {
    if (view.rendered.rule !== 0) return { kind: "set_rule", rule: null };
    const access = planLogins(state, view) ?? planSlots(state, view);
    if (access) return access;
  }

  // Nothing is left to do but to report why it does not stream.
  if (server.isReplayBlocked) return idle("replay_blocked");
  if (lacksSpaceForWal(view)) return idle("disk_full");
  if (!replayDone) return idle({ kind: "replay_backlog", bytes: endLsn - replayLsn });
  return idle({ kind: "unreached", member: view.saved.upstream?.id ?? 0 });
}

/**
 * Registers a new data directory, so that it can become a synchronous standby. It does not inherit that role, because
 * it may lack commits that its predecessor confirmed (R3).
 */
function planDataDirRegistration(
  state: ClusterState,
  { phase }: ActiveEpoch,
  view: LocalView,
): AgentStep | null {
  const { epoch } = phase;
  const { id } = view;
  const { incarnation } = view.saved;
  if (incarnation === null || isRegisteredDataDir(state, view)) return null;
  const member = state.members.get(id);
  if (!member) return idle("unregistered");
  const replaces = member.incarnation;
  return { kind: "propose", command: { type: "enter", id, incarnation, replaces, epoch } };
}
