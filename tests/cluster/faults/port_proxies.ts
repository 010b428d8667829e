import { present } from "../../../base/mod.ts";
import type { PgNode } from "../../kits/postgres/node.ts";
import { CutProxy } from "../../kits/raft/http/proxy_kit.ts";

/** Proxies in front of the PostgreSQL ports, for faults between nodes. Test clients bypass them. */
export class PortProxies implements AsyncDisposable {
  readonly #byId = new Map<number, CutProxy>();

  /** Returns the address of a node's proxy. Pass this function as the `advertise` option of a cluster. */
  readonly advertise = (id: number, listen: string): string =>
    this.#byId.getOrInsertComputed(id, () => new CutProxy(listen)).address;

  /** Drops all packets between the members and one node's PostgreSQL. */
  cut({ id }: PgNode): void {
    this.#byId.get(id)?.toNode.cut();
    this.#byId.get(id)?.fromNode.cut();
  }

  /** Stalls each connection after it has received about `maxBytes` from one node's PostgreSQL. */
  limit({ id }: PgNode, maxBytes: number): void {
    present(this.#byId.get(id), "its proxy").fromNode.maxBytes = maxBytes;
  }

  /** Undoes all cuts. */
  heal(): void {
    for (const { toNode, fromNode } of this.#byId.values()) {
      toNode.heal();
      fromNode.heal();
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const proxy of this.#byId.values()) await proxy[Symbol.asyncDispose]();
  }
}
