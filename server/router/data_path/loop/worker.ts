/**
 * The entry point of a router thread. The first message configures its loop. After that it blocks in epoll, and reads
 * messages when an eventfd wakes it.
 *
 * @module
 */
import { getPriority } from "node:os";
import { messageOf, normalNice, setNice } from "../../../../base/mod.ts";
import { NO_TIMEOUT, POLL_EVENT } from "../io/sockets.ts";
import { CommandInbox } from "../ipc/command_inbox.ts";
import type { LoopStart, ThreadCommand, ThreadEvent } from "../ipc/messages.ts";
import { SharedState } from "../ipc/shared_state.ts";
import { LoopState } from "../state/loop_state.ts";
import type { Loop } from "../state/session.ts";
import { closeCancelConnections } from "./cancels.ts";
import { startSession } from "./client_startup.ts";
import { retryWaitingSessions } from "./connecting.ts";
import { expireConnectionChecks } from "./connection_checks.ts";
import { inspectQueued } from "./holding.ts";
import { Listeners } from "./listeners.ts";
import { watchIntervalMs, watchSessions } from "./planned_stop.ts";
import { applyCertificates, applyRoutes, applySettings } from "./reconfigure.ts";
import { terminateForShutdown, terminateIfIdle } from "./relay.ts";
import { restoreParkedSessions } from "./restoring.ts";
import { endSelfTest } from "./self_test_client.ts";
import { handleRequest } from "./session_queries.ts";
import { sweep } from "./sweep.ts";

/** How often deadlines are checked: while sessions wait or connect, and while all are established. */
const SWEEP_MS = 100;
const SLOW_SWEEP_MS = 1000;

/** The part of a worker's global scope that the loop uses. */
interface WorkerScope {
  postMessage(event: ThreadEvent): void;
  close(): void;
  onmessage: ((event: MessageEvent) => void) | null;
}

/** Runs the thread until it receives `stop` or fails. Either way it closes all sessions, and tells the main thread. */
async function runThread(scope: WorkerScope, start: LoopStart): Promise<void> {
  const inbox = new CommandInbox();
  scope.onmessage = ({ data }): void => inbox.push(data);
  // Relaying client traffic needs no priority over PostgreSQL.
  setNice(Math.max(normalNice(), getPriority(0)));

  const { index, memory, settings } = start;
  const loop: Loop = new LoopState(index, new SharedState(memory), settings, (event) => scope.postMessage(event));
  applySettings(loop, settings);
  const listeners = new Listeners(loop);

  let failure: string | null = null;
  try {
    listeners.open();
    loop.main.emit({ kind: "ready", ports: listeners.ports });
    watchEventFds(loop, inbox, start);
    await runLoop(loop, listeners, inbox);
  } catch (error) {
    // The main thread logs the reason, and restarts all loops.
    failure = messageOf(error);
  }

  closeSockets(loop, listeners);
  loop.main.emit({ kind: "stopped", why: failure });
  loop.libc.close();
  scope.close();
}

/** Lets other threads wake this one: the main thread for a command, and the first loop for an accepted client. */
function watchEventFds(loop: Loop, inbox: CommandInbox, { wakeFd, handFd }: LoopStart): void {
  const { libc, poller, shared, index } = loop;
  const count = new BigUint64Array(1);
  poller.add(wakeFd, POLL_EVENT.readable, () => {
    // After a failed read `count` is stale. epoll reports the eventfd again if commands are pending.
    if (libc.call.eventfd_read(wakeFd, count) !== 0) return;
    inbox.announce(Number(count[0]));
  });
  poller.add(handFd, POLL_EVENT.readable, () => {
    // The read only resets the eventfd. It comes first, so that a client queued meanwhile causes another wakeup.
    libc.call.eventfd_read(handFd, count);
    for (let client = shared.take(index); client; client = shared.take(index)) startSession(loop, client);
  });
}

/**
 * The event loop. It returns at the command `stop`.
 *
 * A removed socket is closed only between two steps. Otherwise a new connection could get its descriptor, and with it
 * an event that was meant for the old one.
 */
async function runLoop(loop: Loop, listeners: Listeners, inbox: CommandInbox): Promise<void> {
  const { libc, poller, shared, index } = loop;
  const onWake = (): void => {
    loop.nowMs = libc.nowMs();
    shared.setBusy(index, loop.nowMs);
  };

  let sweptMs = loop.nowMs;
  let watchedMs = loop.nowMs;
  while (true) {
    // 1. Block in epoll, and run the handlers of the sockets that are ready.
    shared.setIdle(index);
    poller.wait(pollTimeoutMs(loop, listeners), onWake);
    if (loop.wasLoginSlotReleased) {
      retryWaitingSessions(loop);
      poller.closeRemoved();
    }

    // 2. Run the main thread's commands. This is the only await, so ordinary iterations allocate no promise.
    const { hasCommands } = inbox;
    if (hasCommands) {
      const commands = await inbox.take();
      onWake();
      for (const command of commands) {
        if (command.kind === "stop") return;
        handleCommand(loop, listeners, command);
        poller.closeRemoved();
      }
    }

    // 3. Advance the moves, surveys and planned stop.
    if (loop.round) {
      inspectQueued(loop.round);
      poller.closeRemoved();
    }
    if (hasCommands || loop.nowMs - watchedMs >= watchIntervalMs(loop)) {
      watchedMs = loop.nowMs;
      restoreParkedSessions(loop);
      watchSessions(loop);
      poller.closeRemoved();
    }

    // 4. Enforce the deadlines.
    if (loop.nowMs - sweptMs >= SWEEP_MS) {
      sweep(loop, loop.nowMs - sweptMs);
      expireConnectionChecks(loop, loop.nowMs);
      sweptMs = loop.nowMs;
      poller.closeRemoved();
      listeners.resumeIfDue();
    }
  }
}

/** Runs any command but `stop`. */
function handleCommand(loop: Loop, listeners: Listeners, command: ThreadCommand): void {
  switch (command.kind) {
    case "table":
      applyRoutes(loop, command);
      return listeners.startAccepting();
    case "lease":
      loop.routes.setLease(command);
      return retryWaitingSessions(loop);
    case "settings":
      return applySettings(loop, command.settings);
    case "drain":
      return listeners.setDrained(command.isDrained);
    case "end_idle":
      loop.isShuttingDown = true;
      return loop.sessions.forEach(terminateIfIdle);
    case "certificates":
      return applyCertificates(loop, command.files);
    case "answer":
      return loop.main.deliverAnswer(command.id, command.answer);
    case "request":
      return handleRequest(loop, listeners, command.id, command.request);
  }
}

function closeSockets(loop: Loop, listeners: Listeners): void {
  endSelfTest(loop, { error: "the router has stopped", isFull: false });
  for (const session of loop.sessions) {
    if (loop.isShuttingDown) terminateForShutdown(session);
    else session.close();
  }
  closeCancelConnections(loop, Infinity);
  expireConnectionChecks(loop, Infinity);
  listeners.close();
  loop.poller.close();
}

/** How long the loop may sleep while nothing happens. */
function pollTimeoutMs(loop: Loop, { pausedUntilMs }: Listeners): number {
  const watchMs = watchIntervalMs(loop);
  if (watchMs < SWEEP_MS) return watchMs;
  // Paused listeners cause no events, so even a loop without sessions must wake up to resume them.
  if (pausedUntilMs > 0) return SWEEP_MS;
  if (loop.selfTest || loop.connectionChecks.size > 0) return SWEEP_MS;
  if (loop.sessions.size + loop.cancels.size === 0) return NO_TIMEOUT;
  return loop.needsFrequentSweeps ? SWEEP_MS : SLOW_SWEEP_MS;
}

const scope = self as unknown as WorkerScope;
scope.onmessage = ({ data }): Promise<void> => runThread(scope, data);
scope.postMessage({ kind: "loaded" });
