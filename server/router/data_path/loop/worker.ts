/**
 * The entry point of a router thread. The first message configures its loop. After that it blocks in epoll, and reads
 * messages when an eventfd wakes it.
 *
 * @module
 */
import { getPriority } from "node:os";
import { messageOf, normalNice, openFileLimit, setNice, shareFiles } from "../../../../base/mod.ts";
import type { Routes, RoutingTable } from "../route_table.ts";
import { tcpTimeoutMs } from "../timeouts.ts";
import type { RouterJson, SessionAnswer } from "../../schemas.ts";
import { adoptCancel, closeCancelConnections, dropOldCancels } from "./cancels.ts";
import { MAX_CLIENTS_IN_STARTUP, startSession } from "./client_startup.ts";
import { endOldSessions, failConnect, refuseClient, retryWaitingSessions } from "./connecting.ts";
import { beginRound, endUnmovedSession, followPlannedStop, watchIntervalMs, watchSessions } from "./holding.ts";
import {
  backendKeysOf,
  type LoopStart,
  NO_SESSIONS,
  type RouterSettings,
  sumSessions,
  type ThreadCommand,
  type ThreadEvent,
} from "./messages.ts";
import { endIfIdle, terminateForShutdown } from "./relay.ts";
import { placeReaders } from "./readers.ts";
import { restoreParkedSessions } from "./restoring.ts";
import { type HandedClient, PORT_KINDS, type PortKind, SharedState } from "./shared_state.ts";
import { POLL_EVENT, type Socket } from "../io/sockets.ts";
import { Loop, type Session } from "./state.ts";

/** How often deadlines are checked: while sessions wait or connect, and while all are established. */
const SWEEP_MS = 100;
const SLOW_SWEEP_MS = 1000;
/** While its server sends nothing, a client that has half-closed cannot be told from one that has disconnected. */
const HALF_CLOSE_DELAY_MS = 1000;
/** The maximum number of accepts in a row, so that other sockets are served too. */
const MAX_ACCEPTS = 64;
/** How long accepting pauses when file descriptors run out. */
const PAUSE_MS = 100;
/** Above this many clients per loop, another thread is requested. */
const CLIENTS_PER_LOOP = 4;

/**
 * While others wait, a login may wait this long for its client, in all. A free slot means that each waits only for
 * logins of its own address, like a pool that starts on a busy machine and needs seconds for SCRAM.
 */
const SILENT_LOGIN_MS = { noSlotFree: 1000, slotFree: 5000 };
/** Caps one step of that wait, so that a delay of the router itself is not counted against the client. */
const MAX_STEP_MS = 200;

interface WorkerScope {
  postMessage(event: ThreadEvent): void;
  close(): void;
  onmessage: ((event: MessageEvent) => void) | null;
}

/** The ports of the first loop, which accepts all clients and hands each to the least loaded loop. */
class Listeners {
  isDrained = false;
  /** When accepting resumes after file descriptors ran out; 0 if it is not paused. */
  pausedUntilMs = 0;
  /** Where port 0 was configured, the port that was assigned first stays. */
  readonly ports: Record<PortKind, number | null> = { read_write: null, read_only: null };
  readonly #sockets: Socket[] = [];
  /** The number of loops when another was last requested. */
  #loopsAtLastRequest = 0;

  constructor(private readonly loop: Loop) {}

  open(): void {
    const { libc, poller, settings } = this.loop;
    for (const portKind of PORT_KINDS) {
      const address = settings.listen[portKind];
      if (address === null) continue;
      const fd = libc.listen({ host: address.host, port: this.ports[portKind] ?? address.port });
      this.ports[portKind] = libc.ownAddress(fd).port;
      this.#sockets.push(poller.add(fd, POLL_EVENT.readable, () => this.#accept(portKind, fd)));
    }
  }

  close(): void {
    for (const socket of this.#sockets.splice(0)) this.loop.poller.remove(socket);
  }

  /** If another process took a port meanwhile, the router stays drained until the operator retries. */
  setDrained(isDrained: boolean): void {
    if (this.isDrained === isDrained) return;
    this.isDrained = isDrained;
    if (isDrained) {
      // Closing a port would reset the clients in its backlog.
      for (const socket of this.#sockets) socket.onEvents(POLL_EVENT.readable);
      return this.close();
    }
    try {
      this.open();
    } catch (error) {
      this.setDrained(true);
      this.loop.log("warning", "The router can't listen again", { reason: messageOf(error) });
    }
  }

  resumeIfDue(): void {
    if (this.loop.nowMs < this.pausedUntilMs) return;
    this.pausedUntilMs = 0;
    for (const socket of this.#sockets) socket.watch(POLL_EVENT.readable);
  }

  #accept(portKind: PortKind, listener: number): void {
    const loop = this.loop;
    for (let left = MAX_ACCEPTS; left > 0; left--) {
      const taken = loop.libc.accept(listener);
      if (taken === null) return;
      if (taken === "full") {
        // Without a pause, epoll would report the same pending client again and again.
        this.pausedUntilMs = loop.nowMs + PAUSE_MS;
        for (const socket of this.#sockets) socket.watch(0);
        return loop.log("warning", "Too many open files: the router pauses accepting clients");
      }
      this.#assign({ portKind, ...taken });
    }
  }

  #assign(client: HandedClient): void {
    const { loop } = this;
    const { shared, settings, libc } = loop;
    const clients = shared.clients().reduce((sum, count) => sum + count, 0);
    if (clients >= settings.maxConnections + MAX_CLIENTS_IN_STARTUP) {
      loop.counters.refused.too_many += 1;
      return void libc.call.close(client.fd);
    }
    const index = shared.assignClient();
    if (index === loop.index) startSession(loop, client);
    else {
      shared.hand(index, client);
      libc.call.eventfd_write(shared.wakeFd(index), 1n);
    }
    const loops = shared.loops();
    const needsThread = clients >= loops * CLIENTS_PER_LOOP && loops < settings.threads;
    if (!needsThread || this.#loopsAtLastRequest === loops) return;
    this.#loopsAtLastRequest = loops;
    loop.emit({ kind: "needs_thread" });
  }
}

/**
 * Runs a thread's event loop until it receives `stop` or fails. Either way it closes all its sessions, and tells the
 * main thread. Each iteration has four parts:
 *
 * 1. Block in epoll, and run the handlers of the sockets that are ready. If that has freed a login slot, retry the
 *    sessions that wait for one.
 * 2. Run the main thread's commands. A blocked thread receives no messages, so the sender also adds 1 to `wakeFd` for
 *    each. The loop reads that count, and yields to the runtime until so many have arrived. That is its only `await`.
 * 3. After commands, and at short intervals during a survey, a planned stop or a move, advance those.
 * 4. At most every `SWEEP_MS`, enforce the deadlines.
 *
 * A removed socket is closed only after all events of its iteration are handled. Otherwise a new connection could get
 * its descriptor, and with it an event that was meant for the old one.
 */
async function runLoop(scope: WorkerScope, { settings, index, memory, wakeFd, handFd }: LoopStart): Promise<void> {
  const commands: ThreadCommand[] = [];
  let onCommand = (): void => {};
  scope.onmessage = ({ data }): void => {
    commands.push(data);
    onCommand();
  };
  const emit = (event: ThreadEvent): void => scope.postMessage(event);
  // Relaying client traffic needs no priority over PostgreSQL.
  setNice(Math.max(normalNice(), getPriority(0)));
  const loop = new Loop(index, new SharedState(memory), settings, emit);
  useSettings(loop, settings);
  const { libc, poller, shared } = loop;
  const listeners = new Listeners(loop);
  const readClock = (): void => {
    shared.setBusy(index, loop.nowMs = libc.nowMs());
  };
  libc.yieldToWakers();
  let why: string | null = null;
  try {
    listeners.open();
    emit({ kind: "ready", ports: listeners.ports });
    let woken = 0;
    const count = new BigUint64Array(1);
    poller.add(wakeFd, POLL_EVENT.readable, () => {
      libc.call.eventfd_read(wakeFd, count);
      woken = Number(count[0]);
    });
    poller.add(handFd, POLL_EVENT.readable, () => {
      libc.call.eventfd_read(handFd, count);
      for (let client; (client = shared.take(index));) startSession(loop, client);
    });
    for (let [sweptMs, watchedMs] = [loop.nowMs, loop.nowMs];; woken = 0) {
      shared.setIdle(index);
      poller.wait(pollTimeoutMs(loop, listeners), readClock);
      if (loop.isLoginFree) {
        retryWaitingSessions(loop);
        poller.closeRemoved();
      }
      if (woken > 0) {
        while (commands.length < woken) await new Promise<void>((resolve) => onCommand = resolve);
        readClock();
        for (const command of commands.splice(0, woken)) {
          if (command.kind === "stop") return;
          handleCommand(loop, listeners, command);
          poller.closeRemoved();
        }
      }
      if (woken > 0 || loop.nowMs - watchedMs >= watchIntervalMs(loop)) {
        watchedMs = loop.nowMs;
        restoreParkedSessions(loop);
        watchSessions(loop);
        poller.closeRemoved();
      }
      if (loop.nowMs - sweptMs < SWEEP_MS) continue;
      sweep(loop, loop.nowMs - sweptMs);
      sweptMs = loop.nowMs;
      poller.closeRemoved();
      listeners.resumeIfDue();
    }
  } catch (error) {
    why = messageOf(error);
  } finally {
    for (const session of loop.sessions) {
      if (loop.isEnding) terminateForShutdown(session);
      else session.close();
    }
    closeCancelConnections(loop, Infinity);
    listeners.close();
    poller.close();
    emit({ kind: "stopped", why });
    libc.close();
    scope.close();
  }
}

/** How long the loop may sleep while nothing happens; -1 forever. */
function pollTimeoutMs(loop: Loop, { pausedUntilMs }: Listeners): number {
  if (watchIntervalMs(loop) < SWEEP_MS) return watchIntervalMs(loop);
  if (pausedUntilMs > 0) return SWEEP_MS;
  if (loop.sessions.size + loop.cancels.size === 0) return -1;
  return loop.areAllEstablished ? SLOW_SWEEP_MS : SWEEP_MS;
}

function handleCommand(loop: Loop, listeners: Listeners, command: ThreadCommand): void {
  switch (command.kind) {
    case "table":
      return useRoutes(loop, command);
    case "lease":
      loop.setLease(command);
      return retryWaitingSessions(loop);
    case "settings":
      return useSettings(loop, command.settings);
    case "drain":
      return listeners.setDrained(command.isDrained);
    case "end_idle":
      loop.isEnding = true;
      return loop.sessions.forEach(endIfIdle);
    case "certificates":
      loop.certificates = command.files;
      return configureTls(loop);
    case "answer":
      return loop.takeAnswer(command.id, command.answer);
    case "request": {
      const { id, request } = command;
      const answer = (part: Partial<SessionAnswer>): void =>
        loop.emit({ kind: "reply", id, reply: { ...NO_SESSIONS, ...part } });
      if (request.kind === "stats") loop.emit({ kind: "reply", id, reply: statsOf(loop, listeners) });
      else if (request.kind === "survey") beginRound(loop).surveys.push((survey) => answer({ survey }));
      else if (request.kind === "cancel") adoptCancel(loop, request, answer);
      else answer({ clients: findClients(loop, request.backends) });
    }
  }
}

function useSettings(loop: Loop, settings: Pick<RouterSettings, "maxConnections">): void {
  // Two descriptors for each session, and a reserve for clients in startup.
  const limit = openFileLimit();
  const fitting = Math.max(1, Math.floor((shareFiles(limit).router - MAX_CLIENTS_IN_STARTUP) / 2));
  const { threads, maxConnections: former } = loop.settings;
  loop.settings = {
    ...loop.settings,
    ...settings,
    threads,
    maxConnections: Math.min(fitting, settings.maxConnections),
  };
  if (loop.index !== 0 || fitting >= settings.maxConnections || former === fitting) return;
  loop.log(
    "info",
    `The router takes ${fitting} sessions only, since this process may open ${limit} files: ` +
      "raise its limit (LimitNOFILE, ulimit -n) or lower max_connections in [router]",
  );
}

function useRoutes(loop: Loop, { table, hba }: Routes): void {
  const former = loop.table;
  const differs = (key: keyof RoutingTable): boolean => JSON.stringify(table[key]) !== JSON.stringify(former[key]);
  if (differs("primary")) loop.primarySinceMs = loop.nowMs;
  if (differs("standbys")) loop.standbysSinceMs = loop.nowMs;
  if (differs("upgradeWaitMs")) loop.upgradeUntilMs = loop.nowMs + table.upgradeWaitMs;
  loop.unfitSinceMs = new Map(table.unfit.map((id) => [id, loop.unfitSinceMs.get(id) ?? loop.nowMs]));
  loop.table = table;
  loop.access.setRules(hba);
  if (differs("failoverTimeoutMs")) configureKeepAlive(loop);
  if (differs("tlsParameters")) configureTls(loop);
  for (const session of loop.waiting) session.retryMs = 0;
  endOldSessions(loop);
  followPlannedStop(loop);
  dropOldCancels(loop);
  retryWaitingSessions(loop);
}

function configureKeepAlive({ poller: { libc }, table, sessions }: Loop): void {
  libc.tcpTimeoutMs = tcpTimeoutMs(table.failoverTimeoutMs);
  for (const { client, server } of sessions) {
    libc.setKeepAlive(client.fd);
    if (server) libc.setKeepAlive(server.fd);
  }
}

function configureTls(loop: Loop): void {
  try {
    if (loop.certificates) loop.poller.openssl.configure(loop.certificates, loop.table.tlsParameters);
  } catch (error) {
    loop.log("warning", "The router can't use the certificates or the ssl_ parameters", { reason: messageOf(error) });
  }
}

/** Enforces all timeouts and retries the waiting sessions. */
function sweep(loop: Loop, passedMs: number): void {
  loop.areAllEstablished = loop.cancels.size === 0;
  for (const session of [...loop.sessions]) {
    if (session.hasLogin || session.stage !== "open") loop.areAllEstablished = false;
    if (session.hasLogin && isSilentLogin(session, passedMs)) {
      loop.counters.refused.startup_timeout += 1;
      session.abandon("its login did not go on while others waited");
    } else if (session.stage === "open") sweepOpen(session);
    else if (loop.nowMs < loop.upgradeUntilMs && (session.stage === "parked" || session.stage === "waiting")) {
      session.routingSinceMs = loop.nowMs;
      session.deadlineMs = loop.nowMs + loop.waitTimeoutMs;
    } else if (session.deadlineMs <= loop.nowMs) expire(session);
  }
  closeCancelConnections(loop, loop.nowMs);
  retryWaitingSessions(loop);
  placeReaders(loop);
}

/**
 * Counts the time for which a login has waited for its client. Returns whether it must make room for another. So must
 * one that its server has not finished by the deadline, as when the database is locked or a standby's disk hangs.
 */
function isSilentLogin(session: Session, passedMs: number): boolean {
  const { loop, stage, client, isClientsTurn, readable, deadlineMs } = session;
  if (stage === "open" && readable && deadlineMs <= loop.nowMs && loop.shared.count("waiting") > 0) return true;
  const awaitsClient = stage === "open" ? isClientsTurn : client.interest & POLL_EVENT.readable;
  if (!awaitsClient) return false;
  session.silentMs += Math.min(passedMs, MAX_STEP_MS);
  const isFull = loop.shared.count("logins") >= loop.table.maxLogins;
  return session.silentMs > SILENT_LOGIN_MS[isFull ? "noSlotFree" : "slotFree"] && loop.shared.count("waiting") > 0;
}

function sweepOpen(session: Session): void {
  const { loop: { nowMs, settings: { stallTimeoutMs, idleTimeoutMs } }, client, server } = session;
  const isOver = (sinceMs: number, timeoutMs: number): boolean => timeoutMs > 0 && nowMs - sinceMs >= timeoutMs;
  if (!session.readable && session.deadlineMs <= nowMs) session.releaseLoginSlot();
  const isFlushed = client.pending === null && server?.pending === null;
  if (client.hasEnded && isFlushed && isOver(session.lastTrafficMs, HALF_CLOSE_DELAY_MS)) server.endWriting();
  if (
    [client, server].some((one) => one?.pending && isOver(one.lastWriteMs, stallTimeoutMs) || one?.hasVanished(nowMs))
  ) {
    session.terminate("stalled");
  } else if (isOver(session.lastTrafficMs, idleTimeoutMs)) {
    session.terminate("idle");
  }
}

/** Acts on a session that has reached the deadline of its stage. */
function expire(session: Session): void {
  const { loop, script, stage, connectError, readable } = session;
  if (script) return session.resume("it took too long");
  switch (stage) {
    case "parked":
      return endUnmovedSession(
        session,
        new Error(loop.table.why || readable?.move?.failure || "no server took sessions in time"),
      );
    case "opening":
      // A client that sent nothing is taken for a load balancer's health check and gets no error.
      if (session.held.length > 0) return refuseClient(session, "startup_timeout");
      loop.counters.refused.startup_timeout += 1;
      return session.close();
    case "waiting": {
      if (session.awaitsLogin) return refuseClient(session, "logins_full");
      const isUnreachable = connectError !== "" && loop.table.why === "" && loop.hasLease;
      return refuseClient(session, isUnreachable ? "unreachable" : "wait_timeout", connectError);
    }
    case "connecting":
      return failConnect(session);
    default:
      return session.close();
  }
}

function statsOf(loop: Loop, { isDrained }: Listeners): RouterJson {
  const { table, waiting, hasLease, bytes } = loop;
  const sessions = [...loop.sessions];
  return {
    ...loop.counters,
    threads: loop.shared.clients(),
    drained: isDrained,
    in_contact: hasLease,
    epoch: table.epoch,
    why_waiting: hasLease ? table.why || null : "This node has no contact with a majority of the cluster",
    sessions: sumSessions(
      sessions.flatMap(({ portKind: port, target }) =>
        target
          ? { port, node: target.member, role: target.epoch ? "primary" : "standby", epoch: target.epoch, count: 1 }
          : []
      ),
    ),
    opening:
      sessions.filter(({ target, stage }) => !target && !["cancelling", "waiting", "parked"].includes(stage)).length,
    waiting: waiting.size,
    cancels: sessions.filter(({ stage }) => stage === "cancelling").length,
    longest_wait_ms: Math.max(0, ...[...waiting].map(({ routingSinceMs }) => Math.ceil(loop.nowMs - routingSinceMs))),
    bytes_from_clients: bytes[0] ?? 0,
    bytes_from_servers: bytes[1] ?? 0,
  };
}

function findClients({ sessions, libc }: Loop, backends: readonly string[]): Record<string, string> {
  const wanted = new Set(backends);
  const clients: Record<string, string> = {};
  for (const { target, server, readable, from } of sessions) {
    if (!target || !server) continue;
    const pid = (readable?.movedKey ?? readable?.backend)?.pid ?? 0;
    const [byPid, byPort] = backendKeysOf(target.member, pid, pid === 0 ? libc.ownAddress(server.fd) : target);
    const key = pid === 0 ? byPort : byPid;
    if (wanted.has(key)) clients[key] = from.host;
  }
  return clients;
}

const scope = self as unknown as WorkerScope;
scope.onmessage = ({ data }): void => void runLoop(scope, data);
scope.postMessage({ kind: "loaded" });
