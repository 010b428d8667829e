import { chance, randomBetween, schedule, traceLine } from "../raft/mod.ts";
import { checkJoin } from "./checks_local.ts";
import { isPgLinkUp, isPgLinkUpBothWays } from "./net.ts";
import {
  acceptsMemberLogin,
  isCatalogLocked,
  isFrozen,
  isPortOpen,
  type PgProcess,
  type PgSim,
  type SimPgNode,
  type SimWalStream,
} from "./node.ts";
import { releaseWaitingCommits } from "./waits.ts";
import { appendRecord, SEGMENT_BYTES, simWalEnd, timelineOf, type WalRecord } from "./wal.ts";

/** PostgreSQL's default. TCP timeouts are not modelled, so the agent must notice a blocked stream (R40). */
const WAL_RECEIVER_TIMEOUT_MS = 60_000;
const RETRY_MS = 100;
const MAX_BATCH = 8;

/** Connects a standby to its configured upstream, if possible. */
export function tryConnect(sim: PgSim, node: SimPgNode, proc: PgProcess): void {
  const { world, net, nodes } = sim;
  const { receiver } = proc;
  if (receiver) {
    if (world.nowMs - receiver.heardAtMs > WAL_RECEIVER_TIMEOUT_MS) {
      endReceiver(sim, receiver);
    }
    return;
  }
  const { conninfo } = proc;
  const { wal } = node.disk;
  // The startup process requests streaming only after it has replayed all local WAL.
  if (!conninfo || proc.mode === "primary" || proc.promoting || proc.hasInvalidWal) return;
  // Files that name no upstream have no password, so a walreceiver that starts later can't log in (R12).
  if (node.disk.conninfo === null || world.nowMs < proc.retryAtMs) return;
  if (proc.replayed < wal.records.length) return;
  proc.retryAtMs = world.nowMs + RETRY_MS;
  const upstream = nodes.get(conninfo.upstream);
  const server = upstream?.proc;
  if (!upstream || !server || !isPgLinkUpBothWays(net, node.id, upstream.id)) {
    return;
  }
  const isThere = server.hasPostmaster && server.mode !== "starting" && world.nowMs >= server.postmasterFrozenUntilMs &&
    !isFrozen(sim, upstream);
  if (!isThere || !isPortOpen(sim, upstream) || isCatalogLocked(upstream)) {
    return;
  }
  if (isRefused(node, upstream)) return;
  connect(sim, node, proc, { upstream, server });
}

/** PostgreSQL compares timeline numbers and switch points, never WAL contents (T27). */
function isRefused({ id, disk }: SimPgNode, upstream: SimPgNode): boolean {
  if (!acceptsMemberLogin(upstream, id)) return true;
  if (disk.systemId !== upstream.disk.systemId) return true;
  if (simWalEnd(disk.wal) < upstream.disk.oldestLsn) return true;
  const theirs = upstream.disk.wal;
  const timeline = timelineOf(disk.wal);
  const at = theirs.history.findIndex((one) => one.timeline === timeline);
  const next = theirs.history[at + 1];
  if (at < 0 || (next && simWalEnd(disk.wal) > next.lsn)) return true;
  return simWalEnd(disk.wal) > simWalEnd(theirs);
}

function connect(
  sim: PgSim,
  node: SimPgNode,
  proc: PgProcess,
  { upstream, server }: { readonly upstream: SimPgNode; readonly server: PgProcess },
): void {
  const { world } = sim;
  const { wal } = node.disk;
  checkJoin(sim, node, upstream);
  wal.tail = 0;
  // T12: streaming restarts at the beginning of a segment, and so does the receive LSN.
  proc.receivedLsn = Math.floor(simWalEnd(wal) / SEGMENT_BYTES) * SEGMENT_BYTES;
  proc.heardAtMs = world.nowMs;
  const stream: SimWalStream = {
    pid: world.ran,
    standby: node,
    standbyLife: proc.life,
    upstream,
    upstreamLife: server.life,
    name: proc.conninfo?.name ?? "",
    sent: wal.records.length,
    underWay: false,
    flushLsn: 0,
    list: server.list,
    heardAtMs: world.nowMs,
    repliedAtMs: world.nowMs,
    receiverEnded: false,
    senderEnded: false,
  };
  proc.receiver = stream;
  server.senders.add(stream);
  traceLine(world, () => `${node.id} streams from ${upstream.id}`);
  acknowledge(sim, stream, simWalEnd(wal));
  keepAlive(sim, stream);
  pump(sim, stream);
}

/** Sends pending WAL to all standbys. */
export function sendPendingWal(sim: PgSim, { senders }: PgProcess): void {
  for (const stream of senders) pump(sim, stream);
}

function pump(sim: PgSim, stream: SimWalStream): void {
  const { upstream, sent } = stream;
  if (stream.underWay || stream.senderEnded) return;
  if (sent >= upstream.disk.wal.records.length) return;
  stream.underWay = true;
  schedule(sim.world, randomBetween(sim.world, 0.1, 2), () => arrive(sim, stream));
}

function arrive(sim: PgSim, stream: SimWalStream): void {
  const { standby, upstream, sent } = stream;
  const { world, net } = sim;
  const proc = standby.proc;
  if (stream.receiverEnded || stream.senderEnded) return;
  if (!proc || proc.receiver !== stream) return;
  const isHeld = isFrozen(sim, standby) || isFrozen(sim, upstream) || !isPgLinkUp(net, upstream.id, standby.id) ||
    !isPortOpen(sim, upstream) || world.nowMs < standby.diskHungUntilMs || world.nowMs < standby.diskFullUntilMs;
  if (isHeld) {
    schedule(world, 10, () => arrive(sim, stream));
    return;
  }
  stream.underWay = false;
  const records = upstream.disk.wal.records;
  const batch = Math.ceil(randomBetween(world, 0, MAX_BATCH));
  const upTo = Math.min(records.length, sent + batch);
  const isTorn = chance(world, 0.1);
  take(sim, standby, proc, records.slice(sent, isTorn ? upTo - 1 : upTo));
  stream.sent = isTorn ? upTo - 1 : upTo;
  if (stream.sent === records.length) standby.disk.roles = upstream.disk.roles;
  const { wal } = standby.disk;
  const next = records[stream.sent];
  if (isTorn && next) {
    wal.tail = Math.floor((next.end - next.lsn) * randomBetween(world, 0.1, 0.95));
  }
  proc.receivedLsn = Math.max(proc.receivedLsn ?? 0, simWalEnd(wal) + wal.tail);
  proc.heardAtMs = world.nowMs;
  stream.heardAtMs = world.nowMs;
  acknowledge(sim, stream, simWalEnd(wal) + wal.tail);
  pump(sim, stream);
  sendPendingWal(sim, proc);
}

function take({ world }: PgSim, { disk }: SimPgNode, proc: PgProcess, records: readonly WalRecord[]): void {
  for (const record of records) appendRecord(disk.wal, record);
  disk.knownTimeline = Math.max(disk.knownTimeline, timelineOf(disk.wal));
  const isHeld = world.nowMs < proc.replayHeldUntilMs || proc.isReplayBlocked || chance(world, 0.3);
  if (!isHeld) proc.replayed = disk.wal.records.length;
}

/** Sends the walreceiver's flush LSN. A reply in flight arrives even if the walreceiver has exited. */
function acknowledge(sim: PgSim, stream: SimWalStream, lsn: number): void {
  const { world, net } = sim;
  let tries = 50;
  const arriveBack = (): void => {
    const { upstream, standby } = stream;
    const proc = upstream.proc;
    if (stream.senderEnded || proc?.life !== stream.upstreamLife) return;
    const isHeld = isFrozen(sim, upstream) || !isPgLinkUp(net, standby.id, upstream.id);
    if (isHeld) {
      if (--tries > 0) schedule(world, 20, arriveBack);
      return;
    }
    stream.repliedAtMs = world.nowMs;
    stream.flushLsn = Math.max(stream.flushLsn, lsn);
    releaseWaitingCommits(sim, stream);
  };
  schedule(world, randomBetween(world, 0.2, 3), arriveBack);
}

/** Exchanges keepalives periodically. */
function keepAlive(sim: PgSim, stream: SimWalStream): void {
  const { world, net } = sim;
  schedule(world, 200, () => {
    const { standby, upstream } = stream;
    if (stream.receiverEnded || stream.senderEnded) return;
    const isAwake = !isFrozen(sim, standby) && !isFrozen(sim, upstream) && isPortOpen(sim, upstream);
    if (isAwake && isPgLinkUp(net, upstream.id, standby.id)) {
      stream.heardAtMs = world.nowMs;
      if (standby.proc) standby.proc.heardAtMs = world.nowMs;
    }
    if (isAwake && isPgLinkUp(net, standby.id, upstream.id)) {
      stream.repliedAtMs = world.nowMs;
      releaseWaitingCommits(sim, stream);
    }
    keepAlive(sim, stream);
  });
}

/** Ends the walreceiver. The walsender notices when the network allows. */
export function endReceiver(sim: PgSim, stream: SimWalStream): void {
  if (stream.receiverEnded) return;
  stream.receiverEnded = true;
  const { standby, upstream } = stream;
  if (standby.proc?.receiver === stream) {
    standby.proc.receiver = null;
    standby.proc.retryAtMs = sim.world.nowMs + randomBetween(sim.world, 5, RETRY_MS);
  }
  const hangUp = (): void => {
    if (stream.senderEnded) return;
    const isHeld = isFrozen(sim, upstream) || !isPgLinkUp(sim.net, standby.id, upstream.id);
    if (isHeld) schedule(sim.world, 50, hangUp);
    else endSender(stream);
  };
  schedule(sim.world, randomBetween(sim.world, 3, 8), hangUp);
}

/** Ends the walsender. Later replies are lost. */
export function endSender(stream: SimWalStream): void {
  stream.senderEnded = true;
  const { upstream, standby } = stream;
  upstream.proc?.senders.delete(stream);
  // Make the standby notice the closed connection at its next check.
  stream.heardAtMs = -Infinity;
  if (standby.proc?.receiver === stream) standby.proc.retryAtMs = 0;
}
