import { writeAll } from "../../../../base/mod.ts";
import { freePort } from "../../base/ports.ts";

/** Holds back the bytes of one direction, and the end of their connection, as a cut in the network does. */
export class Valve {
  /** How long everything is held back. */
  delayMs = 0;
  /** What a connection sends beyond so many bytes is lost. */
  maxBytes = Infinity;
  #opened: PromiseWithResolvers<void> | null = null;

  cut(): void {
    this.#opened ??= Promise.withResolvers();
  }

  heal(): void {
    this.#opened?.resolve();
    this.#opened = null;
  }

  async untilOpen(): Promise<void> {
    if (this.delayMs > 0) await new Promise((resolve) => setTimeout(resolve, this.delayMs));
    await this.#opened?.promise;
  }
}

/** A TCP proxy in front of a node. It accepts connections whatever is behind it. */
export class CutProxy implements AsyncDisposable {
  /** What callers send. */
  readonly toNode: Valve = new Valve();
  /** What the node answers. */
  readonly fromNode: Valve = new Valve();
  readonly address: string;
  readonly #listener: Deno.Listener;
  readonly #connections = new Set<Deno.Conn>();
  readonly #accepting: Promise<Promise<void>[]>;

  constructor(nodeAddress: string) {
    const port = freePort();
    this.address = `127.0.0.1:${port}`;
    this.#listener = Deno.listen({ hostname: "127.0.0.1", port });
    this.#accepting = this.#accept(Number(nodeAddress.split(":")[1]));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#listener.close();
    // A connection that was accepted just before still arrives.
    const relays = await this.#accepting;
    for (const connection of this.#connections) this.#close(connection);
    this.toNode.heal();
    this.fromNode.heal();
    await Promise.all(relays);
  }

  async #accept(port: number): Promise<Promise<void>[]> {
    const relays: Promise<void>[] = [];
    for await (const caller of this.#listener) {
      relays.push(this.#relay(caller, port));
    }
    return relays;
  }

  async #relay(caller: Deno.Conn, port: number): Promise<void> {
    this.#connections.add(caller);
    await this.toNode.untilOpen();
    const node = await Deno.connect({ hostname: "127.0.0.1", port }).catch(() => null);
    if (node === null) return this.#close(caller);
    this.#connections.add(node);
    await Promise.all([this.#copy(caller, node, this.toNode), this.#copy(node, caller, this.fromNode)]);
  }

  async #copy(from: Deno.Conn, to: Deno.Conn, valve: Valve): Promise<void> {
    const buffer = new Uint8Array(65_536);
    let sentBytes = 0;
    try {
      for (let size; (size = await from.read(buffer)) !== null; sentBytes += size) {
        await valve.untilOpen();
        if (sentBytes < valve.maxBytes) await writeAll(to, buffer.subarray(0, size));
      }
    } catch {
      // A broken connection ends like a closed one.
    }
    await valve.untilOpen();
    this.#close(from);
    this.#close(to);
  }

  #close(connection: Deno.Conn): void {
    if (this.#connections.delete(connection)) connection.close();
  }
}
