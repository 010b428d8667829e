import {
  type HostPort,
  messageOf,
  openFileLimit,
  shareFiles,
} from "../../../base/mod.ts";
import type { RoutingTable } from "../route_table.ts";
import {
  adoptCancel,
  applyCancelLookup,
  applyCancelVerdict,
  closeCancelConnection,
  dropOldCancels,
} from "./cancels.ts";
import {
  MAX_CLIENTS_IN_STARTUP,
  startClientSession,
} from "./client_startup.ts";
import {
  endOldSessions,
  failConnect,
  retryWaitingSessions,
} from "./connecting.ts";
import {
  type ListeningPorts,
  type LoopSettings,
  NO_SESSIONS,
  PORT_KINDS,
  type PortKind,
  type SessionAnswer,
  type ThreadCommand,
  type ThreadEvent,
} from "./messages.ts";
import {
  beginSurvey,
  followPlannedStop,
  watchIntervalMs,
  watchSessions,
} from "./planned_stop.ts";
import { refuseAfterWait, refuseClient } from "./refusing.ts";
import {
  giveUpParkedSession,
  restoreParkedSessions,
  returnReaders,
} from "./restoring.ts";
import { resumeScript } from "./script_runner.ts";
import type { HandedClient } from "./shared_state.ts";
import { type Libc, POLL_EVENT } from "./sockets.ts";
import {
  closeRouterSession,
  createRouterLoop,
  type Endpoint,
  logRateLimited,
  type LoopIdentity,
  releaseLoginSlot,
  type RouterLoop,
  type RouterSession,
} from "./state.ts";
import { collectLoopStats, findClients } from "./stats.ts";
import { isSilentLogin, terminateSession } from "./termination.ts";

/** How often deadlines are checked: while sessions wait or connect, and while all are established. */
const SWEEP_MS = 100;
const CALM_SWEEP_MS = 1000;
/** The maximum number of accepts in a row, so that other sockets are served too. */
const MAX_ACCEPTS = 64;
/** How long accepting pauses when file descriptors run out. */
const PAUSE_MS = 100;
/** Above this many clients per loop, another thread is requested. */
const CLIENTS_PER_LOOP = 4;

/** The wake-up descriptors and the command queue of a loop. */
interface LoopInbox {
  /** An eventfd that counts commands. */
  readonly wakeFd: number;
  /** An eventfd that counts clients handed to this loop. */
  readonly handFd: number;
  /** Returns the next `count` commands. */
  take(count: number): Promise<readonly ThreadCommand[]>;
}

/**
 * Runs a router event loop until it receives `stop`. It blocks its thread in epoll between iterations.
 *
 * @param libc The C library, opened by this thread.
 * @param settings The router settings. The first loop listens and hands clients to the others.
 * @param place The loop's index and the shared state.
 * @param inbox The source of commands.
 * @param emit Sends an event to the main thread.
 */
export async function runRouterLoop(
  libc: Libc,
  settings: LoopSettings,
  place: LoopIdentity,
  inbox: LoopInbox,
  emit: (event: ThreadEvent) => void,
): Promise<void> {
  const bounded = boundByFiles(settings, place, emit);
  const loop = createRouterLoop(libc, place, bounded, emit);
  try {
    const ports = listenAll(loop);
    emit({ kind: "ready", ports });
    let woken = 0;
    const count = new BigUint64Array(1);
    loop.poller.add(inbox.wakeFd, POLL_EVENT.readable, () => {
      libc.call.eventfd_read(inbox.wakeFd, count);
      woken = Number(count[0]);
    });
    loop.poller.add(inbox.handFd, POLL_EVENT.readable, () => {
      libc.call.eventfd_read(inbox.handFd, count);
      takeHanded(loop);
    });
    let [sweptMs, watchedMs] = [loop.nowMs, loop.nowMs];
    for (let isStopped = false; !isStopped;) {
      woken = 0;
      loop.poller.wait(pollTimeoutMs(loop), () => {
        loop.nowMs = libc.nowMs();
      });
      if (loop.isLoginFree) {
        retryWaitingSessions(loop);
        loop.poller.closeRemoved();
      }
      if (woken > 0) {
        const commands = await inbox.take(woken);
        // Time has passed while the loop awaited the commands.
        loop.nowMs = libc.nowMs();
        for (const command of commands) {
          if (command.kind === "stop") isStopped = true;
          else handleCommand(loop, command);
          loop.poller.closeRemoved();
        }
      }
      if (woken > 0 || loop.nowMs - watchedMs >= watchIntervalMs(loop)) {
        watchedMs = loop.nowMs;
        restoreParkedSessions(loop);
        watchSessions(loop);
        loop.poller.closeRemoved();
      }
      if (loop.nowMs - sweptMs < SWEEP_MS) continue;
      sweepSessions(loop, loop.nowMs - sweptMs);
      sweptMs = loop.nowMs;
      loop.poller.closeRemoved();
      if (loop.pausedUntilMs > 0) resumeAccepting(loop);
    }
  } catch (error) {
    emit({ kind: "failed", why: messageOf(error) });
  } finally {
    for (const session of [...loop.sessions]) closeRouterSession(loop, session);
    for (const { end } of loop.cancelConnections) loop.poller.remove(end.fd);
    stopListening(loop);
    loop.poller.close();
    loop.sockets.close();
    emit({ kind: "stopped" });
  }
}

/** How long the loop may sleep while nothing happens. */
function pollTimeoutMs(loop: RouterLoop): number {
  if (watchIntervalMs(loop) < SWEEP_MS) return watchIntervalMs(loop);
  if (loop.pausedUntilMs > 0) return SWEEP_MS;
  if (loop.sessions.size + loop.cancelConnections.size === 0) return -1;
  return loop.isCalm ? CALM_SWEEP_MS : SWEEP_MS;
}

/** Fits the session limit to the file limit: two descriptors per session, plus a reserve for clients in startup. */
function boundByFiles(
  settings: LoopSettings,
  { index }: LoopIdentity,
  emit: (event: ThreadEvent) => void,
): LoopSettings {
  const limit = openFileLimit();
  const fitting = Math.floor(
    (shareFiles(limit).router - MAX_CLIENTS_IN_STARTUP) / 2,
  );
  if (fitting >= settings.maxConnections) return settings;
  const maxConnections = Math.max(1, fitting);
  if (index > 0) return { ...settings, maxConnections };
  emit({
    kind: "log",
    level: "warning",
    message:
      `The router takes ${maxConnections} sessions only, since this process may open ${limit} files: ` +
      "raise its limit (LimitNOFILE, ulimit -n) or lower max_connections in [router]",
    fields: {},
  });
  return { ...settings, maxConnections };
}

function handleCommand(loop: RouterLoop, command: ThreadCommand): void {
  switch (command.kind) {
    case "table":
      return useTable(loop, command);
    case "lease":
      loop.lease = command;
      loop.isLeaseWanted = false;
      return retryWaitingSessions(loop);
    case "drain":
      if (loop.isDrained === command.isDrained) return;
      loop.isDrained = command.isDrained;
      if (command.isDrained) return stopListening(loop);
      return listenAgain(loop);
    case "cancel":
      return applyCancelVerdict(loop, command.id, command.verdict);
    case "sought":
      return applyCancelLookup(loop, command.id, command);
    case "query":
      return answerQuery(loop, command);
    case "certificates":
      loop.certificates = command.files;
      return configureTls(loop);
    case "answer":
      loop.questions.get(command.id)?.(command.answer);
      return void loop.questions.delete(command.id);
    case "stats":
      return loop.emit({ ...command, stats: collectLoopStats(loop) });
    case "stop":
      return;
  }
}

function useTable(
  loop: RouterLoop,
  { table, hba }: Extract<ThreadCommand, { kind: "table" }>,
): void {
  const former = loop.table;
  const differs = (key: keyof RoutingTable): boolean =>
    JSON.stringify(table[key]) !== JSON.stringify(former[key]);
  if (differs("primary")) loop.primarySinceMs = loop.nowMs;
  if (differs("standbys")) loop.standbysSinceMs = loop.nowMs;
  loop.table = table;
  loop.access.setRules(hba);
  if (differs("tlsParameters")) configureTls(loop);
  for (const session of loop.waiting) session.retryMs = 0;
  endOldSessions(loop);
  followPlannedStop(loop, table);
  dropOldCancels(loop);
  retryWaitingSessions(loop);
}

function answerQuery(
  loop: RouterLoop,
  { query, sequence }: Extract<ThreadCommand, { kind: "query" }>,
): void {
  const answer = (part: Partial<SessionAnswer>): void =>
    loop.emit({
      kind: "result",
      sequence,
      result: { ...NO_SESSIONS, ...part },
    });
  if (query.kind === "survey") beginSurvey(loop, sequence);
  else if (query.kind === "cancel") adoptCancel(loop, query, answer);
  else answer({ clients: findClients(loop, query.backends) });
}

function configureTls(loop: RouterLoop): void {
  try {
    if (loop.certificates) {
      loop.sockets.configure(loop.certificates, loop.table.tlsParameters);
    }
  } catch (error) {
    logRateLimited(
      loop,
      "warning",
      "The router can't use the certificates or the ssl_ parameters",
      {
        reason: messageOf(error),
      },
    );
  }
}

function listenAll(loop: RouterLoop): ListeningPorts {
  const ports: Record<PortKind, number | null> = {
    read_write: null,
    read_only: null,
  };
  for (const portKind of PORT_KINDS) {
    const address = loop.addresses[portKind];
    if (address === null) continue;
    const port = listenAt(loop, portKind, address);
    ports[portKind] = port;
    // If port 0 was configured, keep the assigned port from now on.
    loop.addresses[portKind] = { host: address.host, port };
  }
  return ports;
}

function listenAt(
  loop: RouterLoop,
  portKind: PortKind,
  address: HostPort,
): number {
  const { fd, port } = loop.sockets.listen(address);
  loop.listeners.set(fd, portKind);
  loop.poller.add(
    fd,
    POLL_EVENT.readable,
    () => acceptSome(loop, portKind, fd),
  );
  return port;
}

function acceptSome(
  loop: RouterLoop,
  portKind: PortKind,
  listener: number,
): void {
  for (let left = MAX_ACCEPTS; left > 0; left--) {
    const taken = loop.sockets.accept(listener);
    if (taken === null) return;
    if (taken === "full") return pauseAccepting(loop);
    assignClient(loop, { door: portKind, ...taken });
  }
}

/** Assigns a client to the least loaded loop. */
function assignClient(loop: RouterLoop, client: HandedClient): void {
  const { shared, settings, libc } = loop;
  const clients = shared.clients().reduce((sum, count) => sum + count, 0);
  if (clients >= settings.maxConnections + MAX_CLIENTS_IN_STARTUP) {
    loop.counters.refused.too_many += 1;
    libc.call.close(client.fd);
    return;
  }
  const index = shared.assignClient();
  if (index === loop.index) startClientSession(loop, client);
  else {
    shared.hand(index, client);
    libc.call.eventfd_write(shared.wakeFd(index), 1n);
  }
  const loops = shared.loops();
  const isCrowded = clients >= loops * CLIENTS_PER_LOOP &&
    loops < settings.threads;
  if (!isCrowded || loop.loopsAtLastRequest === loops) return;
  loop.loopsAtLastRequest = loops;
  loop.emit({ kind: "crowded" });
}

/** Takes the clients that the first loop accepted for this one. */
function takeHanded(loop: RouterLoop): void {
  for (;;) {
    const client = loop.shared.take(loop.index);
    if (client === null) return;
    startClientSession(loop, client);
  }
}

/** Without a pause, epoll would report the same pending client again and again. */
function pauseAccepting(loop: RouterLoop): void {
  loop.pausedUntilMs = loop.nowMs + PAUSE_MS;
  for (const fd of loop.listeners.keys()) loop.poller.change(fd, 0);
  logRateLimited(
    loop,
    "warning",
    "Too many open files: the router pauses accepting clients",
    {},
  );
}

function resumeAccepting(loop: RouterLoop): void {
  if (loop.nowMs < loop.pausedUntilMs) return;
  loop.pausedUntilMs = 0;
  for (const fd of loop.listeners.keys()) {
    loop.poller.change(fd, POLL_EVENT.readable);
  }
}

function stopListening(loop: RouterLoop): void {
  for (const fd of loop.listeners.keys()) loop.poller.remove(fd);
  loop.listeners.clear();
}

/** If another process took the port meanwhile, the router stays drained until the operator retries. */
function listenAgain(loop: RouterLoop): void {
  try {
    listenAll(loop);
  } catch (error) {
    stopListening(loop);
    loop.isDrained = true;
    logRateLimited(loop, "warning", "The router can't listen again", {
      reason: messageOf(error),
    });
  }
}

/** Enforces all timeouts and retries the waiting sessions. */
function sweepSessions(loop: RouterLoop, passedMs: number): void {
  loop.isCalm = loop.cancelConnections.size === 0;
  for (const session of [...loop.sessions]) {
    if (session.hasLogin) loop.isCalm = false;
    if (!session.hasLogin || !isSilentLogin(loop, session, passedMs)) {
      sweepSession(loop, session);
    } else {
      loop.counters.refused.startup_timeout += 1;
      closeRouterSession(loop, session);
      logRateLimited(loop, "info", "The router closed a session", {
        client: session.from,
        detail: "it did not go on with its login while others waited",
      });
    }
  }
  for (const connection of [...loop.cancelConnections]) {
    if (connection.deadlineMs <= loop.nowMs) {
      closeCancelConnection(loop, connection);
    }
  }
  retryWaitingSessions(loop);
  returnReaders(loop);
}

function sweepSession(loop: RouterLoop, session: RouterSession): void {
  const { nowMs, settings } = loop;
  if (session.stage === "open") {
    if (session.deadlineMs <= nowMs) releaseLoginSlot(loop, session);
    if (isStalled(loop, session)) terminateSession(loop, session, "stalled");
    else if (
      settings.idleTimeoutMs > 0 &&
      nowMs - session.lastTrafficMs >= settings.idleTimeoutMs
    ) terminateSession(loop, session, "idle");
    return;
  }
  loop.isCalm = false;
  if (session.deadlineMs > nowMs) return;
  if (session.script) return resumeScript(loop, session, "it took too long");
  switch (session.stage) {
    case "parked":
      return giveUpParkedSession(loop, session);
    case "opening":
      // A client that sent nothing is taken for a load balancer's health check and gets no error.
      if (session.held.length > 0) {
        return refuseClient(loop, session, "startup_timeout");
      }
      loop.counters.refused.startup_timeout += 1;
      return closeRouterSession(loop, session);
    case "waiting":
      return refuseAfterWait(loop, session);
    case "connecting":
      return failConnect(loop, session);
    default:
      return closeRouterSession(loop, session);
  }
}

function isStalled(
  loop: RouterLoop,
  { client, server }: RouterSession,
): boolean {
  const { stallTimeoutMs } = loop.settings;
  if (stallTimeoutMs === 0) return false;
  const isStuck = (end: Endpoint): boolean =>
    end.pending !== null && loop.nowMs - end.lastWriteMs >= stallTimeoutMs;
  return isStuck(client) || (server !== null && isStuck(server));
}
