/**
 * The router's listening sockets. Only the first loop has any: it accepts every client, hands it to the least loaded
 * loop, and requests more threads as the number of clients grows.
 *
 * @module
 */
import { type HostPort, messageOf, present } from "../../../../base/mod.ts";
import { POLL_EVENT, type Socket } from "../io/sockets.ts";
import { startSession } from "./client_startup.ts";
import { type HandedClient, PORT_KINDS, type PortKind } from "../ipc/shared_state.ts";
import type { Loop } from "../state/session.ts";
import { admitSelfTest } from "./self_test_client.ts";

/** The maximum number of accepts in a row, so that other sockets are served too. */
const MAX_ACCEPTS = 64;
/** How long accepting pauses when file descriptors run out. */
const PAUSE_MS = 100;
/** Above this many clients per loop, another thread is requested. */
const CLIENTS_PER_LOOP = 4;

/** The read-write and read-only ports of a loop. */
export class Listeners {
  /** Whether the ports are closed to new clients. Change it only through `setDrained`. */
  isDrained = false;
  /** When accepting resumes after file descriptors ran out; 0 if it is not paused. */
  pausedUntilMs = 0;
  /** The bound ports. If port 0 is configured, the first assigned port is reused after a drain. */
  readonly ports: Record<PortKind, number | null> = { read_write: null, read_only: null };
  readonly #sockets: Socket[] = [];
  /** The number of loops when another was last requested. */
  #loopsAtLastRequest = 0;
  /** The epoll interest of the ports. It is empty until `startAccepting`. */
  #interest = 0;

  constructor(private readonly loop: Loop) {}

  /** Binds the configured ports. If it throws, the caller must `close` those that were already bound. */
  open(): void {
    const { poller, settings } = this.loop;
    for (const portKind of PORT_KINDS) {
      const address = settings.listen[portKind];
      if (address === null) continue;
      const given = settings.sockets?.[portKind] ?? null;
      const fd = given === null
        ? poller.tcp.listen({ host: address.host, port: this.ports[portKind] ?? address.port })
        : poller.tcp.duplicateListener(given);
      this.#sockets.push(poller.add(fd, this.#interest, () => this.#accept(portKind, fd)));
      this.ports[portKind] = present(poller.tcp.localAddress(fd), "a listener's address").port;
    }
  }

  /** The address that a self-test connects to: the read-write port if there is one. Null while it is not listening. */
  get testedAddress(): HostPort | null {
    const [first] = this.#sockets;
    return first ? this.loop.poller.tcp.localAddress(first.fd) : null;
  }

  /** Call it once the loop has its certificates and a routing table. Until then, clients wait in the backlog. */
  startAccepting(): void {
    this.#interest = POLL_EVENT.readable;
    this.resumeIfDue();
  }

  close(): void {
    for (const socket of this.#sockets.splice(0)) this.loop.poller.remove(socket);
  }

  /**
   * Closes or reopens the ports. If another process has taken one, the router stays drained until the operator retries.
   */
  setDrained(isDrained: boolean): void {
    if (this.isDrained === isDrained) return;
    this.isDrained = isDrained;
    if (isDrained) {
      // Closing a port would reset the clients in its backlog, so accept them first.
      for (const socket of this.#sockets) socket.onEvents(POLL_EVENT.readable);
      return this.close();
    }
    try {
      this.open();
    } catch (error) {
      this.setDrained(true);
      this.loop.main.log("warning", "router_listen_failed", "Router could not resume listening", {
        reason: messageOf(error),
      });
    }
  }

  /** Accepts clients again once the pause for lack of file descriptors is over. */
  resumeIfDue(): void {
    if (this.loop.nowMs < this.pausedUntilMs) return;
    this.pausedUntilMs = 0;
    for (const socket of this.#sockets) socket.watch(this.#interest);
  }

  #accept(portKind: PortKind, listener: number): void {
    const loop = this.loop;
    for (let left = MAX_ACCEPTS; left > 0; left--) {
      const accepted = loop.poller.tcp.accept(listener);
      if (accepted === "no_client") return;
      if (accepted === "out_of_descriptors") {
        loop.counters.refused.too_many += 1;
        if (loop.selfTest) loop.selfTest.limit = "too_many";
        // Without a pause, epoll would report the same pending client again and again.
        this.pausedUntilMs = loop.nowMs + PAUSE_MS;
        for (const socket of this.#sockets) socket.watch(0);
        return loop.main.log(
          "warning",
          "router_out_of_files",
          "Router paused accepting connections: too many open files",
        );
      }
      const client = { portKind, ...accepted };
      if (!admitSelfTest(loop, client)) this.#assign(client);
    }
  }

  #assign(client: HandedClient): void {
    const { loop } = this;
    const { shared, settings, libc } = loop;
    const clients = shared.totalClients();
    if (clients >= settings.maxConnections + shared.maxClientsInStartup) {
      loop.counters.refused.too_many += 1;
      libc.call.close(client.fd);
      return;
    }

    const index = shared.assignClient();
    if (index === loop.index) startSession(loop, client);
    else {
      shared.hand(index, client);
      // This cannot fail: the eventfd outlives all threads, and its counter is far from overflowing.
      libc.call.eventfd_write(shared.wakeFd(index), 1n);
    }

    this.#requestThreadIfBusy(clients);
  }

  #requestThreadIfBusy(clients: number): void {
    const { loop } = this;
    const loops = loop.shared.loops();
    const needsThread = clients >= loops * CLIENTS_PER_LOOP && loops < loop.settings.threads;
    if (!needsThread || this.#loopsAtLastRequest === loops) return;
    this.#loopsAtLastRequest = loops;
    loop.main.emit({ kind: "needs_thread" });
  }
}
