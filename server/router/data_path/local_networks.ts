/**
 * This machine's addresses and networks, which the router needs to evaluate `samehost` and `samenet` in pg_hba.conf.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { ipBytes, isLoopback } from "../../../base/mod.ts";
import { type HbaOrigin, isInNetwork } from "../../../pg/protocol/mod.ts";

/** An address of this machine, and its network. */
interface NetworkInterface {
  readonly address: Uint8Array;
  readonly mask: Uint8Array;
}

/** How long this machine's addresses are cached. */
const INTERFACES_MS = 5000;

/** A cache of the network interfaces. Call `refresh` before each use: the other methods never fill it. */
export class LocalNetworks {
  #interfaces: readonly NetworkInterface[] = [];
  #readAtMs = -Infinity;

  /** Reads the interfaces again if the cache has expired. */
  refresh(nowMs: number): void {
    if (nowMs - this.#readAtMs < INTERFACES_MS) return;
    this.#readAtMs = nowMs;
    const interfaces: NetworkInterface[] = [];
    for (const info of Deno.networkInterfaces()) {
      const address = ipBytes(info.address);
      const mask = ipBytes(info.netmask);
      if (address && mask) interfaces.push({ address, mask });
    }
    this.#interfaces = interfaces;
  }

  /** Whether an IP address is one of this machine's. */
  isLocal(host: string): boolean {
    const address = ipBytes(host);
    return address !== null && this.#interfaces.some((network) => Buffer.compare(network.address, address) === 0);
  }

  /** Evaluates `samehost` and `samenet` for a host as the server would; null unless both are IP addresses. */
  originOf(host: string, server: string): HbaOrigin | null {
    const address = ipBytes(host);
    const serverAddress = ipBytes(server);
    if (!address || !serverAddress) return null;

    const hostNetworks = this.#interfaces.filter((network) => isInNetwork(address, network.address, network.mask));
    if (this.isLocal(server) || isLoopback(server)) {
      return {
        address,
        isSameHost: this.isLocal(host) ? "yes" : "no",
        isSameNet: hostNetworks.length > 0 ? "yes" : "no",
      };
    }

    // Of a remote server only one address is known, and its network only if this machine shares it.
    const isServer = Buffer.compare(address, serverAddress) === 0;
    const sharesNetwork = hostNetworks.some((network) => isInNetwork(serverAddress, network.address, network.mask));
    return { address, isSameHost: isServer ? "yes" : "no", isSameNet: sharesNetwork ? "yes" : "maybe" };
  }
}
