/**
 * The entry point of a router thread. The first message configures its loop. After that it blocks in epoll, and reads
 * messages when an eventfd wakes it.
 *
 * @module
 */
import { getPriority } from "node:os";
import { messageOf, normalNice, setNice } from "../../../../base/mod.ts";
import { POLL_EVENT } from "../io/sockets.ts";
import { closeCancelConnections } from "./cancels.ts";
import { startSession } from "./client_startup.ts";
import { handleCommand, useSettings } from "./reconfigure.ts";
import { retryWaitingSessions } from "./connecting.ts";
import { watchIntervalMs, watchSessions } from "./holding.ts";
import { Listeners } from "./listeners.ts";
import type { LoopStart, ThreadCommand, ThreadEvent } from "../ipc/messages.ts";
import { terminateForShutdown } from "./relay.ts";
import { restoreParkedSessions } from "./restoring.ts";
import { SharedState } from "../ipc/shared_state.ts";
import { Loop } from "../state/session.ts";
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
    loop.nowMs = libc.nowMs();
    shared.setBusy(index, loop.nowMs);
  };

  libc.yieldToWakers();
  let why: string | null = null;
  try {
    listeners.open();
    emit({ kind: "ready", ports: listeners.ports });
    let commandCount = 0;
    const count = new BigUint64Array(1);
    poller.add(wakeFd, POLL_EVENT.readable, () => {
      libc.call.eventfd_read(wakeFd, count);
      commandCount = Number(count[0]);
    });
    poller.add(handFd, POLL_EVENT.readable, () => {
      libc.call.eventfd_read(handFd, count);
      for (let client = shared.take(index); client; client = shared.take(index)) startSession(loop, client);
    });

    let sweptMs = loop.nowMs;
    let watchedMs = loop.nowMs;
    while (true) {
      commandCount = 0;
      shared.setIdle(index);
      poller.wait(pollTimeoutMs(loop, listeners), readClock);
      if (loop.wasLoginSlotReleased) {
        retryWaitingSessions(loop);
        poller.closeRemoved();
      }

      if (commandCount > 0) {
        while (commands.length < commandCount) {
          const arrival = Promise.withResolvers<void>();
          onCommand = arrival.resolve;
          await arrival.promise;
        }
        readClock();
        for (const command of commands.splice(0, commandCount)) {
          if (command.kind === "stop") return;
          handleCommand(loop, listeners, command);
          poller.closeRemoved();
        }
      }

      if (commandCount > 0 || loop.nowMs - watchedMs >= watchIntervalMs(loop)) {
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
    // The main thread logs the reason, and restarts all loops.
    why = messageOf(error);
  } finally {
    for (const session of loop.sessions) {
      if (loop.isShuttingDown) terminateForShutdown(session);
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

const scope = self as unknown as WorkerScope;
scope.onmessage = ({ data }): Promise<void> => runLoop(scope, data);
scope.postMessage({ kind: "loaded" });
